#!/bin/sh
# Applies the settings, and installs the programs that the image lacks. The arguments name additional programs.
# clusterctl substitutes shell variables in braces and cloud-init expands Jinja, so this script uses neither syntax.
set -euf

fail() {
  echo "Cannot prepare this machine for kubeadm: $*" >&2
  exit 1
}

# Prints the value of a setting. A setting that is repeated has one value on each line.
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

# The start of a public key: its type and the first characters of its data.
public_key='(ssh|ecdsa|sk)-[a-z0-9@.-]+[[:blank:]]+AAAA'

# Prints each key on its own line. The keys may be in quotes, and separated by commas.
ssh_keys() {
  setting SSH_AUTHORIZED_KEY | sed -E "
    /^[[ ]*[\"']$public_key/ s/^[[ ]*[\"']|[\"'][] ]*\$//g
    s/[\"']? *, *[\"']?($public_key)/\n\1/g
    /^\$/ d"
}

authorize_ssh_keys() {
  keys=$(ssh_keys)
  [ -n "$keys" ] || return 0
  # The messages omit the value, which could be a private key.
  usable=$(printf '%s\n' "$keys" | grep -E "(^|[[:blank:]])$public_key") ||
    fail "SSH_AUTHORIZED_KEY is not a list of public keys. Set it to the contents of .pub files, separated by commas."
  create_user "$usable"
  if [ "$usable" != "$keys" ] || printf '%s\n' "$keys" | grep -Eq "$public_key.*$public_key"; then
    echo "Ignoring a part of SSH_AUTHORIZED_KEY. Set it to the contents of .pub files, separated by commas." >&2
  fi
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

# Automatic updates restart networkd, which would delete the routes and rules of the network plugin. It reads this file then.
keep_foreign_routes() {
  systemctl is-active --quiet systemd-networkd || return 0
  mkdir -p /etc/systemd/networkd.conf.d
  printf '%s\n' '[Network]' ManageForeignRoutes=no ManageForeignRoutingPolicyRules=no \
    >/etc/systemd/networkd.conf.d/captf.conf
}

# The kubelet takes the Node's address from the host name, which systemd would later also resolve to the virtual IP.
pin_host_name() {
  name=$(cat /proc/sys/kernel/hostname)
  address=$(getent ahostsv4 "$name" | sed -n '1s/ .*//p')
  [ -z "$address" ] || printf '\n%s %s\n' "$address" "$name" >>/etc/hosts
}

# Adds the new certificates in the distribution's folder for local CAs to the system's bundle.
trust_local_cas() {
  if has update-ca-trust; then update-ca-trust; else update-ca-certificates; fi ||
    fail "the CAs in the variable files cannot be trusted. Use an image with the package ca-certificates."
  # containerd reads the bundle only once.
  if systemctl is-active --quiet containerd; then
    systemctl restart containerd
  fi
}

# set_proxy URL: applies to APT and containerd.
set_proxy() {
  no_proxy=$(echo "localhost,127.0.0.1,$(setting NO_PROXY)" | sed 's/,$//')
  export no_proxy
  mkdir -p /etc/apt/apt.conf.d /etc/systemd/system/containerd.service.d
  for scheme in http https; do
    echo "Acquire::$scheme::Proxy \"$1\";"
    # APT's configuration has exceptions only for single hosts. The variable no_proxy also covers domains.
    echo "$no_proxy" | tr , '\n' | sed -n "s|^[a-zA-Z0-9][a-zA-Z0-9.-]*\$|Acquire::$scheme::Proxy::& \"DIRECT\";|p"
  done >/etc/apt/apt.conf.d/90captf-proxy
  printf '[Service]\nEnvironment=HTTP_PROXY=%s HTTPS_PROXY=%s NO_PROXY=%s\n' "$1" "$1" "$no_proxy" \
    >/etc/systemd/system/containerd.service.d/captf-proxy.conf
  systemctl daemon-reload
  if systemctl is-active --quiet containerd; then
    systemctl restart containerd
  fi
}

set_registry_mirrors() {
  setting REGISTRY_MIRROR | while read -r registry mirror; do
    # containerd appends /v2 to the URL, unless override_path is true.
    case $mirror in
      */v2/*) is_complete=true ;;
      *) is_complete=false ;;
    esac
    mkdir -p "/etc/containerd/certs.d/$registry"
    printf '[host."%s"]\ncapabilities = ["pull", "resolve"]\noverride_path = %s\n' "$mirror" "$is_complete" \
      >"/etc/containerd/certs.d/$registry/hosts.toml"
  done
}

# Only the machine that runs kubeadm init has this file.
init_configuration=/run/kubeadm/kubeadm.yaml

# kubeadm init prints a token to the console, which the platform may log. Cluster API creates its own tokens.
expire_printed_token() {
  [ -f "$init_configuration" ] || return 0
  last_kind=$(grep '^kind:' "$init_configuration" | sed -n '$p')
  if [ "$last_kind" = 'kind: InitConfiguration' ] && ! grep -q '^bootstrapTokens:' "$init_configuration"; then
    printf '\nbootstrapTokens:\n- ttl: 1s\n' >>"$init_configuration"
  fi
}

# The script is not a file of the bootstrap configuration, because a new file would replace the existing machines.
watch_join() {
  grep -qs '^controlPlane:' /run/kubeadm/kubeadm-join-config.yaml || return 0
  cat >/etc/captf/watch-join.sh <<'END'
#include vms/watch-join.sh
END
  if ! has curl || ! systemd-run --quiet --unit captf-watch-join sh /etc/captf/watch-join.sh "$PPID"; then
    echo "Without curl and systemd-run, this machine stays in etcd if its join fails." >&2
  fi
}

# During the first boot, the network may not be ready yet, or an automatic update may hold APT's locks.
retry() {
  for delay in 5 10 20 40 80; do
    "$@" && return
    sleep "$delay"
  done
  "$@"
}

# The settings of the flavor do not change with an upgrade, so its version comes from the machine module.
kubernetes_version() {
  (setting KUBERNETES_VERSION | grep . || cloud-init query ds.meta_data.kubernetes_version) |
    grep -Ex 'v[0-9]+[.][0-9]+[.][0-9]+' | cut -c 2- | grep . ||
    fail "the image lacks kubeadm or the kubelet, and no release of the form v1.MINOR.PATCH is named." \
      "Set kubernetes_version in the metadata to var.kubernetes_version, and do not use a prerelease."
}

keyring=/etc/apt/keyrings/kubernetes.asc
source_list=/etc/apt/sources.list.d/kubernetes.list

# repository_url MINOR
repository_url() { echo "$(setting PACKAGE_REPOSITORY | sed 's|/*$||')/core:/stable:/v1.$1/deb/"; }

# download_key URL
download_key() {
  # APT would keep an existing file, or append to it.
  rm -f "$keyring"
  /usr/lib/apt/apt-helper download-file "$1" "$keyring"
}

# Succeeds if APT accepts the repository's signature with the downloaded key.
verify_repository() {
  apt-get update --quiet --option Dir::Etc::SourceList="$source_list" --option Dir::Etc::SourceParts=- \
    --option APT::Get::List-Cleanup=false --option APT::Update::Error-Mode=any
}

# find_valid_key MINOR: an ended release keeps its expired key, and later releases have the same key with a new date.
find_valid_key() {
  # A mirror may lack some releases, so a missing key does not end the search.
  for later in 0 1 2 3 4 5 6 7 8 9 10 11 12; do
    download_key "$(repository_url $(($1 + later)))Release.key" && verify_repository && return
  done
  return 1
}

# add_repository MINOR
add_repository() {
  url=$(repository_url "$1")
  key_url=$(setting PACKAGE_KEY_URL | grep . || echo "$url"Release.key)
  mkdir -p /etc/apt/keyrings
  retry download_key "$key_url" ||
    fail "the download of $key_url failed. Check NAME_SERVERS, PACKAGE_REPOSITORY and PACKAGE_KEY_URL."
  echo "deb [signed-by=$keyring] $url /" >"$source_list"
  if [ -n "$(setting PACKAGE_KEY_URL)" ]; then
    retry verify_repository ||
      fail "APT cannot verify $url with the key $key_url. Correct or remove PACKAGE_KEY_URL." \
        "Debian 13 needs the release's own key, not a renewed one."
  else
    # Only gpgv reports EXPKEYSIG. sqv, as in Debian 13, judges a key at the time of the signature.
    verify_repository || retry find_valid_key "$1" ||
      fail "APT cannot verify $url with its key or the key of a later release." \
        "If it reports EXPKEYSIG, set PACKAGE_KEY_URL to the renewed key's URL."
  fi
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

# Prints the pause image, in the repository of the other Kubernetes images.
sandbox_image() {
  image=$(kubeadm config images list --kubernetes-version "$(kubeadm version --output short)" | grep /pause:)
  repository=$(setting SANDBOX_IMAGE_REPOSITORY)
  if [ -z "$repository" ] && [ -f "$init_configuration" ]; then
    repository=$(sed -n 's/^imageRepository: *//p' "$init_configuration" | tr -d "\"'")
  fi
  [ -z "$repository" ] || image=$repository/$(echo "$image" | sed 's|.*/||')
  echo "$image"
}

# The packages' defaults differ from Kubernetes in the cgroup driver and, on Debian, the folder of the CNI plugins.
configure_containerd() {
  pause=$(sandbox_image)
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

# Installs the programs in the variable missing, and the packages in the variable packages.
install_programs() {
  if ! has apt-get; then
    [ -z "$missing" ] || fail "the image lacks these programs:$missing. Add them to it, or use a Debian or Ubuntu image."
    fail "the variable packages needs APT. Remove it, and install$packages in preKubeadmCommands."
  fi

  version=
  for program in $missing; do
    case $program in
      kubeadm | kubelet) [ -n "$version" ] || version=$(kubernetes_version) ;;
      *) packages="$packages $program" ;;
    esac
  done
  if [ -n "$version" ]; then
    add_repository "$(echo "$version" | cut -d . -f 2)"
    packages="$packages kubeadm=$version-* kubelet=$version-* kubectl=$version-*"
  fi
  # shellcheck disable=SC2086
  retry install_packages $packages ||
    fail "the installation of$packages failed. Check these names, NAME_SERVERS, PACKAGE_REPOSITORY and the image's APT sources."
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
}

# The user comes first, so that you can log in if a later step fails.
authorize_ssh_keys
name_servers=$(setting NAME_SERVERS | tr , ' ')
# shellcheck disable=SC2086
[ -z "$name_servers" ] || set_name_servers $name_servers
keep_foreign_routes
case $* in
  *keepalived*) pin_host_name ;;
esac
[ -z "$(setting TRUST_LOCAL_CAS)" ] || trust_local_cas
set_registry_mirrors
expire_printed_token

missing=
has containerd || has crio || has cri-docker || missing=" containerd"
for program in kubeadm kubelet "$@"; do
  has "$program" || missing="$missing $program"
done
proxy=$(setting PROXY)
[ -z "$proxy" ] || set_proxy "$proxy"
packages=$(setting PACKAGES | sed 's/^/ /')
[ -z "$missing$packages" ] || install_programs
watch_join
