# shellcheck shell=bash
# Provides the binaries of real nodes. conda-forge has Kubernetes up to 1.34, and those nodes use Debian's containerd 1.6.
# Later releases are built from their Go module, and use containerd 2.

containerd_version=v2.2.10
containerd_module=github.com/containerd/containerd/v2

# is_built_from_source KUBERNETES_VERSION
is_built_from_source() { [ "$(cut -d. -f2 <<<"$1")" -gt 34 ]; }

# install_node_binaries KUBERNETES_VERSION FOLDER: writes the binaries to FOLDER/bin.
install_node_binaries() {
  if is_built_from_source "$1"; then
    compile_kubernetes "$1" "$2"
  else
    install_conda_packages "$2" kubernetes-{server,node,client}="${1#v}"
  fi
}

# compile_kubernetes VERSION FOLDER
compile_kubernetes() (
  flags="-s -w"
  for package in k8s.io/component-base/version k8s.io/client-go/pkg/version; do
    flags+=" -X $package.gitVersion=$1 -X $package.gitMajor=1 -X $package.gitMinor=$(cut -d. -f2 <<<"$1")"
  done
  enter_go_module "k8s.io/kubernetes@$1" "v0.${1#v1.}"
  compile_go build -ldflags "$flags" -o "$2/bin/" \
    k8s.io/kubernetes/cmd/{kubeadm,kubectl,kubelet,kube-{apiserver,controller-manager,proxy,scheduler}}
)

compile_containerd() (
  enter_go_module "$containerd_module@$containerd_version"
  compile_go build -tags no_btrfs,no_devmapper,no_zfs -ldflags "-s -w -X $containerd_module/version.Version=$containerd_version" \
    -o "$home/containerd-$containerd_version/" "$containerd_module"/cmd/{containerd,containerd-shim-runc-v2,ctr}
)

# replace_containerd KUBERNETES_VERSION ROOT: installs containerd 2 in the file system ROOT if that version uses it.
replace_containerd() {
  is_built_from_source "$1" || return 0
  once "containerd-$containerd_version" compile_containerd
  cp "$home/containerd-$containerd_version"/* "$2/usr/bin/"
}
