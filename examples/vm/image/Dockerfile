# Stands in for a VM image: kind's node image with cloud-init and keepalived.
ARG VERSION
FROM kindest/node:${VERSION}

# The node image of the offline tests already has the packages, with cloud-init disabled.
RUN if [ -e /etc/cloud/cloud-init.disabled ]; then \
      rm /etc/cloud/cloud-init.disabled; \
    else \
      apt-get update && apt-get install --yes --no-install-recommends cloud-init keepalived; \
    fi \
    && rm -f /etc/cloud/cloud.cfg.d/90_dpkg.cfg

COPY cloud.cfg /etc/cloud/cloud.cfg
COPY kubelet.env /etc/default/kubelet
COPY kubeadm /usr/local/bin/kubeadm
