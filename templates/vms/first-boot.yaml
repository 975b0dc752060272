# Every machine runs this script before kubeadm. A change reaches only the machines that are created afterwards.
apiVersion: v1
kind: Secret
metadata:
  name: ${CLUSTER_NAME}-first-boot
  labels:
    clusterctl.cluster.x-k8s.io/move: ""
stringData:
  settings: |
    SSH_AUTHORIZED_KEY=${SSH_AUTHORIZED_KEY:= }
    NAME_SERVERS=${NAME_SERVERS:= }
    PACKAGE_REPOSITORY=${PACKAGE_REPOSITORY:=https://pkgs.k8s.io}
  # clusterctl substitutes shell variables in braces and cloud-init expands Jinja, so the script uses neither syntax.
  script: |
    # Applies the settings, and installs the programs that the image lacks. The arguments name additional programs.
    set -euf

    fail() {
      echo "Cannot prepare this machine for kubeadm: $*" >&2
      exit 1
    }

    setting() { sed -n "s/[[:space:]]*$//; s/^$1=//p" /etc/captf/settings; }

    # A service's binary can be outside the PATH.
    has() { command -v "$1" >/dev/null || systemctl cat "$1.service" >/dev/null 2>&1; }

    create_user() {
      id captf >/dev/null 2>&1 || useradd --create-home --home-dir /home/captf --shell /bin/bash --password '*' captf
      mkdir -p /home/captf/.ssh /etc/sudoers.d
      printf '%s\n' "$1" >/home/captf/.ssh/authorized_keys
      chown -R captf: /home/captf/.ssh
      echo 'captf ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/captf
      chmod 440 /etc/sudoers.d/captf
    }

    set_name_servers() {
      for server in "$@"; do
        case $server in
          *[!0-9a-fA-F.:]*) fail "NAME_SERVERS contains $server. Set it to IP addresses, separated by commas." ;;
        esac
      done
      if systemctl is-active --quiet systemd-resolved; then
        mkdir -p /etc/systemd/resolved.conf.d
        printf '[Resolve]\nDNS=%s\n' "$*" >/etc/systemd/resolved.conf.d/captf.conf
        systemctl restart systemd-resolved
        return
      fi
      # NetworkManager and resolvconf would overwrite the file.
      if systemctl is-active --quiet NetworkManager; then
        printf '[main]\ndns=none\n' >/etc/NetworkManager/conf.d/captf.conf
        systemctl reload NetworkManager
      fi
      [ ! -L /etc/resolv.conf ] || rm /etc/resolv.conf
      printf 'nameserver %s\n' "$@" >/etc/resolv.conf
    }

    # During the first boot, the network may not be ready yet, or an automatic update may hold APT's locks.
    retry() {
      for delay in 5 10 20 40 80; do
        "$@" && return
        sleep "$delay"
      done
      "$@"
    }

    # The bootstrap configuration does not change with an upgrade, so the version comes from the machine module.
    kubernetes_version() {
      cloud-init query ds.meta_data.kubernetes_version | grep -Ex 'v[0-9]+[.][0-9]+[.][0-9]+' | cut -c 2- | grep . ||
        fail "the image lacks kubeadm or the kubelet, and the cloud-init metadata names no release to install." \
          "Set kubernetes_version in the metadata to var.kubernetes_version, such as v1.34.3."
    }

    add_repository() {
      url=$(setting PACKAGE_REPOSITORY | sed 's|/*$||')/core:/stable:/v$(echo "$1" | cut -d . -f 1,2)/deb/
      key=/etc/apt/keyrings/kubernetes.asc
      mkdir -p /etc/apt/keyrings
      retry /usr/lib/apt/apt-helper download-file "$url"Release.key "$key" ||
        fail "the download of $url""Release.key failed. Check NAME_SERVERS and PACKAGE_REPOSITORY."
      echo "deb [signed-by=$key] $url /" >/etc/apt/sources.list.d/kubernetes.list
    }

    install_packages() {
      # An unreachable source matters only if the installation needs it.
      apt-get update --quiet || true
      # needrestart could restart cloud-init, which runs this script.
      DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install --quiet --yes --no-install-recommends \
        --option DPkg::Lock::Timeout=300 --option DPkg::Options::=--force-confold "$@"
    }

    configure_kernel() {
      mkdir -p /etc/modules-load.d /etc/sysctl.d
      printf '%s\n' overlay br_netfilter >/etc/modules-load.d/kubernetes.conf
      modprobe --all overlay br_netfilter || echo "Continuing without these kernel modules." >&2
      printf '%s = 1\n' net.ipv4.ip_forward net.bridge.bridge-nf-call-iptables net.bridge.bridge-nf-call-ip6tables \
        >/etc/sysctl.d/99-kubernetes.conf
      sysctl --ignore --load=/etc/sysctl.d/99-kubernetes.conf
    }

    # Succeeds if the file exists, and is not the unchanged file of a package.
    is_customized() {
      [ -e "$1" ] || return 1
      owner=$(dpkg-query --search "$1" 2>/dev/null) || return 0
      dpkg --verify "$(echo "$owner" | cut -d : -f 1)" | grep -qF "$1"
    }

    # The packages' defaults differ from Kubernetes in the cgroup driver and, on Debian, the folder of the CNI plugins.
    configure_containerd() {
      pause=$(kubeadm config images list --kubernetes-version "$(kubeadm version --output short)" | grep /pause:)
      mkdir -p /etc/containerd
      cat >/etc/containerd/config.toml <<END
    version = 2
    [plugins."io.containerd.grpc.v1.cri"]
      sandbox_image = "$pause"
      [plugins."io.containerd.grpc.v1.cri".cni]
        bin_dir = "/opt/cni/bin"
      [plugins."io.containerd.grpc.v1.cri".registry]
        config_path = "/etc/containerd/certs.d"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
          SystemdCgroup = true
    END
    }

    # The user comes first, so that you can log in if a later step fails.
    ssh_key=$(setting SSH_AUTHORIZED_KEY)
    [ -z "$ssh_key" ] || create_user "$ssh_key"
    name_servers=$(setting NAME_SERVERS | tr , ' ')
    [ -z "$name_servers" ] || set_name_servers $name_servers

    missing=
    has containerd || has crio || has cri-docker || missing=" containerd"
    for program in kubeadm kubelet "$@"; do
      has "$program" || missing="$missing $program"
    done
    [ -n "$missing" ] || exit 0
    has apt-get || fail "the image lacks these programs:$missing. Add them to it, or use a Debian or Ubuntu image."

    packages=
    version=
    for program in $missing; do
      case $program in
        kubeadm | kubelet) [ -n "$version" ] || version=$(kubernetes_version) ;;
        *) packages="$packages $program" ;;
      esac
    done
    if [ -n "$version" ]; then
      add_repository "$version"
      packages="$packages kubeadm=$version-* kubelet=$version-* kubectl=$version-*"
    fi
    retry install_packages $packages ||
      fail "the installation of$packages failed. Check NAME_SERVERS, PACKAGE_REPOSITORY and the image's APT sources." \
        "If APT rejects the signature of Kubernetes' repository, use a release that is still maintained."
    [ -z "$version" ] || apt-mark hold kubeadm kubelet kubectl

    case $missing in
      *containerd* | *kube*)
        configure_kernel
        if has containerd; then
          is_customized /etc/containerd/config.toml || configure_containerd
          systemctl enable containerd
          systemctl restart containerd
        fi
        systemctl enable kubelet
        ;;
    esac
