# shellcheck shell=bash
# Installs the binaries, images and manifests of the test cluster from Debian, conda-forge and Go modules.

capi_version=${CLUSTER_API_VERSION:-v1.14.2}
capi_module=sigs.k8s.io/cluster-api
ipam_version=v1.1.0
ipam_module=sigs.k8s.io/cluster-api-ipam-provider-in-cluster
flux_modules=(github.com/fluxcd/pkg/ssa@v0.76.2 github.com/fluxcd/pkg/runtime@v0.110.3)
pause_image=captf.invalid/pause:1

require_kubernetes() {
  once kubernetes install_kubernetes
  once pause-image install_pause_image
}

require_cluster_api() {
  require_kubernetes
  once "cluster-api-$capi_version" install_cluster_api
  once "ipam-in-cluster-$ipam_version" install_ipam_provider
  once "clusterctl-$capi_version-$ipam_version" write_clusterctl_config
}

install_kubernetes() {
  install_conda_packages "$home/programs" kubernetes-{server,node,client}=1.34 kustomize cni-plugins runc
  install_debian_packages / etcd-server containerd iptables conntrack ethtool socat buildah debootstrap jq \
    curl gcc iproute2 libc6-dev openssl
  extract_debian_binary docker-registry docker-registry
  mkdir -p "$home/assets"
  ln -sf /usr/bin/etcd "$home"/programs/bin/{kube-apiserver,kube-controller-manager,kube-scheduler,kubectl} "$home/assets"
}

install_pause_image() {
  mkdir -p "$home/roots/pause"
  gcc -static -Os -o "$home/roots/pause/pause" "$here/pause.c"
  python3 "$here/archive.py" "$home/roots/pause" "$pause_image" "$home/images/pause.tar" --entrypoint /pause
}

# Builds stand-ins for the base images of this repository's Dockerfiles.
install_base_images() {
  local debian=$home/roots/debian
  local python=$home/roots/python
  rm -rf "$debian" "$python"
  bootstrap_debian "$debian" ca-certificates
  cp -a "$debian" "$python"
  copy_download_settings "$python"
  install_debian_packages "$python" python3 python3-venv python3-pip
  ln -sf /usr/bin/python3 "$python/usr/local/bin/python"
  ln -sf /usr/bin/python3 "$python/usr/local/bin/python3"
  python3 "$here/archive.py" "$debian" debian:bookworm-slim "$debian.tar"
  python3 "$here/archive.py" "$python" python:3.11-slim-bookworm "$python.tar"
  run_buildah pull --quiet "docker-archive:$debian.tar"
  run_buildah pull --quiet "docker-archive:$python.tar"
}

# Prints the folder with the source code of Cluster API's release.
download_cluster_api() { download_go_module "$capi_module@$capi_version"; }

# Prints the package of the core manager inside that folder. Before 1.14, it was the module's root.
core_package() { [ ! -d "$(download_cluster_api)/core" ] || echo /core; }

# install_cluster_api_crds FOLDER: copies the CRDs of the kinds that CAPTF uses.
install_cluster_api_crds() {
  local source plural
  source=$(download_cluster_api)$(core_package)
  for plural in clusters machines machinesets machinedeployments machinepools ipaddressclaims ipaddresses; do
    install -D --mode 644 "$source"/config/crd/bases/*"_$plural.yaml" "$1/$plural.yaml"
  done
}

# One version is installed at a time.
install_cluster_api() {
  rm -rf "$home"/{cluster-api,clusterctl}-*.done "$home"/repository/{cluster-api,bootstrap-kubeadm,control-plane-kubeadm}
  compile_cluster_api /cmd/clusterctl "$home/go"
  install_provider cluster-api "$(core_package)" core-components.yaml cluster-api-controller
  install_provider bootstrap-kubeadm /bootstrap/kubeadm bootstrap-components.yaml kubeadm-bootstrap-controller
  install_provider control-plane-kubeadm /controlplane/kubeadm control-plane-components.yaml kubeadm-control-plane-controller
}

write_clusterctl_config() {
  cat >"$home/clusterctl.yaml" <<EOF
providers:
- {name: cluster-api, type: CoreProvider, url: "$home/repository/cluster-api/$capi_version/core-components.yaml"}
- {name: kubeadm, type: BootstrapProvider, url: "$home/repository/bootstrap-kubeadm/$capi_version/bootstrap-components.yaml"}
- {name: kubeadm, type: ControlPlaneProvider, url: "$home/repository/control-plane-kubeadm/$capi_version/control-plane-components.yaml"}
- {name: in-cluster, type: IPAMProvider, url: "$home/repository/ipam-in-cluster/$ipam_version/ipam-components.yaml"}
EOF
}

# compile_cluster_api PACKAGE FOLDER
compile_cluster_api() (
  minor=$(cut -d. -f2 <<<"$capi_version")
  set="-X $capi_module/version"
  flags="-s -w $set.gitVersion=$capi_version $set.gitMajor=1 $set.gitMinor=$minor"
  enter_go_module "$capi_module@$capi_version" "$capi_version"
  compile_go build -ldflags "$flags" -o "$2/" "$capi_module$1"
)

# install_provider NAME PACKAGE COMPONENTS_FILE IMAGE_NAME: builds a manager's image, and its release for clusterctl.
install_provider() {
  local release=$home/repository/$1/$capi_version
  local image=captf.invalid/cluster-api/$4:$capi_version
  local source
  source=$(download_cluster_api)
  compile_cluster_api "$2" "$home/go/$1"
  archive_manager "$1" "$image"
  install -D --mode 644 "$source/metadata.yaml" "$release/metadata.yaml"
  kustomize build --load-restrictor LoadRestrictionsNone "$source$2/config/default" |
    sed -e "s#image: .*/$4:.*#image: $image#" -e 's/imagePullPolicy: Always/imagePullPolicy: IfNotPresent/' >"$release/$3"
}

# archive_manager NAME IMAGE: turns the binary in $home/go/NAME into an image archive.
archive_manager() {
  local root=$home/roots/$1
  install --directory --mode 1777 "$root/tmp"
  mv "$home/go/$1"/* "$root/manager"
  python3 "$here/archive.py" "$root" "$2" "$home/images/$1.tar" --entrypoint /manager --user 65532
}

# Builds the image of the in-cluster IPAM provider, and its release for clusterctl.
install_ipam_provider() {
  local release=$home/repository/ipam-in-cluster/$ipam_version
  local image=captf.invalid/cluster-api/ipam-in-cluster-controller:$ipam_version
  local container=/spec/template/spec/containers/0
  local overlay=$home/roots/ipam-in-cluster-release
  local source
  source=$(download_go_module "$ipam_module@$ipam_version")
  compile_ipam_provider
  archive_manager ipam-in-cluster "$image"
  install -D --mode 644 "$source/metadata.yaml" "$release/metadata.yaml"
  mkdir -p "$overlay"
  kustomize build "$source/config/default" >"$overlay/upstream.yaml"
  # On a busy machine the manager would miss a probe or lose its lease, and restart.
  cat >"$overlay/kustomization.yaml" <<EOF
resources: [upstream.yaml]
patches:
- target: {kind: Deployment}
  patch: |
    - {op: replace, path: $container/image, value: "$image"}
    - {op: replace, path: $container/imagePullPolicy, value: IfNotPresent}
    - {op: remove, path: $container/args}
    - {op: remove, path: $container/livenessProbe}
    - {op: remove, path: $container/readinessProbe}
EOF
  kustomize build "$overlay" >"$release/ipam-components.yaml"
}

compile_ipam_provider() (
  enter_go_module "$ipam_module@$ipam_version"
  compile_go build -ldflags "-s -w" -o "$home/go/ipam-in-cluster/" "$ipam_module"
)

# With the dependencies of Cluster API, nearly all packages come from the build cache.
install_flux_sync() (
  enter_go_module "$capi_module@$capi_version" "$capi_version"
  print_go_mod "$capi_module@$capi_version" |
    jq --raw-output --arg own "$capi_module/" \
      '.Require[] | select(.Path | startswith($own) | not) | "-replace=\(.Path)=\(.Path)@\(.Version)"' |
    xargs go mod edit "${flux_modules[@]/#/-require=}"
  cp "$here/flux_sync.go" .
  compile_go build -ldflags "-s -w" -o "$home/go/flux-sync" flux_sync.go
)
