# shellcheck shell=bash
# Builds APT repositories for nodes that install their packages at first boot.

# build_package FOLDER NAME VERSION DEPENDENCIES: moves the files in FOLDER/NAME into a package.
build_package() {
  local architecture
  architecture=$(dpkg --print-architecture)
  mkdir -p "$1/$2/DEBIAN" "$1/$architecture"
  printf 'Package: %s\nVersion: %s\nArchitecture: %s\nDepends: %s\nMaintainer: CAPTF\nDescription: Stand-in\n' \
    "$2" "$3" "$architecture" "$4" >"$1/$2/DEBIAN/control"
  dpkg-deb --build -Znone "$1/$2" "$1/$architecture"
  rm -rf "${1:?}/$2"
}

# index_repository FOLDER: writes the signed index of a flat repository, and its public key.
index_repository() (
  GNUPGHOME=$(mktemp --directory)
  export GNUPGHOME
  trap 'gpgconf --kill all; rm -rf "$GNUPGHOME"' EXIT
  cd "$1"
  gpg --batch --passphrase '' --quick-generate-key 'CAPTF tests' ed25519 sign never
  dpkg-scanpackages --multiversion . >Packages
  printf 'Date: %s\nSHA256:\n %s %s Packages\n' \
    "$(date --utc --rfc-email)" "$(sha256sum Packages | cut -d ' ' -f 1)" "$(wc --bytes <Packages)" |
    gpg --clearsign >InRelease
  gpg --armor --export >Release.key
)

# build_kubernetes_repository ROOT VERSION BINARIES: has the layout, names, files and dependencies of pkgs.k8s.io.
build_kubernetes_repository() {
  local folder=$1/core:/stable:/${2%.*}/deb
  local version=${2#v}
  local name
  rm -rf "$folder"
  mkdir -p "$folder/kubernetes-cni/opt/cni/bin"
  cp "$home"/programs/lib/cni/{host-local,loopback,ptp} "$folder/kubernetes-cni/opt/cni/bin"
  build_package "$folder" kubernetes-cni 1.7.1-1.1 libc6
  for name in kubeadm kubelet kubectl; do
    # A node that takes the newest version gets this empty package.
    build_package "$folder" "$name" "${version}0-1.1" libc6
    install -D "$3/$name" "$folder/$name/usr/bin/$name"
  done
  install -D --mode 644 "$here/stock-node/kubelet.service" "$folder/kubelet/usr/lib/systemd/system/kubelet.service"
  install -D --mode 644 "$here/node/etc/default/kubelet" "$folder/kubelet/etc/default/kubelet"
  mkdir -p "$folder/kubelet/DEBIAN" "$folder/kubelet/etc/kubernetes/manifests"
  echo /etc/default/kubelet >"$folder/kubelet/DEBIAN/conffiles"
  build_package "$folder" kubelet "$version-1.1" iptables,kubernetes-cni
  build_package "$folder" kubeadm "$version-1.1" libc6
  build_package "$folder" kubectl "$version-1.1" libc6
  index_repository "$folder"
}

# build_debian_repository ROOT KUBERNETES_VERSION: has the packages that stock-node/Dockerfile removes.
build_debian_repository() {
  install_debian_packages / dpkg-dev gpg gpg-agent
  rm -rf "$1/debian"
  mkdir -p "$1/debian"
  (cd "$1/debian" && apt-get download -qq containerd runc keepalived)
  if is_built_from_source "$2"; then
    dpkg-deb --raw-extract "$1"/debian/containerd_*.deb "$1/containerd"
    replace_containerd "$2" "$1/containerd"
    sed -i "s/^Version: .*/Version: ${containerd_version#v}/" "$1/containerd/DEBIAN/control"
    rm "$1"/debian/containerd_*.deb "$1/containerd/DEBIAN/md5sums"
    dpkg-deb --build -Znone "$1/containerd" "$1/debian"
    rm -rf "$1/containerd"
  fi
  index_repository "$1/debian"
}
