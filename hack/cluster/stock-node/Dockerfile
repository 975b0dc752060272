# Stands in for a stock cloud image: the offline image of examples/vm without containerd, Kubernetes and keepalived.
ARG VERSION
FROM captf-vm:${VERSION}
ARG PACKAGE_REPOSITORY

RUN echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/no-fsync \
    && systemctl disable containerd kubelet \
    && dpkg --purge containerd runc containernetworking-plugins keepalived \
    && rm -rf /usr/bin/kube* /etc/systemd/system/kubelet.service* /etc/containerd /opt/cni /usr/sbin/policy-rc.d \
    && echo "deb [trusted=yes] ${PACKAGE_REPOSITORY}/debian/ /" >/etc/apt/sources.list \
    && mv /usr/local/bin/kubeadm /usr/local/lib/kubeadm \
    && echo 'DPkg::Post-Invoke { "cp /usr/local/lib/kubeadm /usr/local/bin/"; };' >/etc/apt/apt.conf.d/kubeadm-wrapper \
    && sed -i 's#--cgroup-root=/kubelet ##' /etc/default/kubelet

COPY containerd.conf /etc/systemd/system/containerd.service.d/oom-score.conf
