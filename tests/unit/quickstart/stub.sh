#!/bin/bash
# Stands in for docker, kind, kubectl, clusterctl and captf. It logs each call, and keeps its state as files in $STUB.
call="${0##*/} $*"
echo "$call" >>"$STUB/calls"
[[ -z ${FAIL:-} || $call != *"$FAIL"* ]] || { echo "stub failure" >&2; exit 1; }
show() { [ ! -e "$STUB/$1" ] || cat "$STUB/$1"; }
owned='{"metadata": {"labels": {"quickstart.captf.io/created": "true"}}}'
case $call in
  "docker info"*CgroupVersion*) echo "${CGROUP_VERSION:-2}" ;;
  "docker info"*) echo "[\"${SECURITY_OPTION:-name=seccomp}\"]" ;;
  "docker create"*) echo proxy-id >"$STUB/proxy"; echo "$call" >"$STUB/proxy-call" ;;
  "docker ps"*name=*--filter=label=*) ! grep -qF -- "--label=${call##*--filter=label=} " "$STUB/proxy-call" || show proxy ;;
  "docker ps"*name=*) show proxy ;;
  "docker ps"*label=*) show leftover ;;
  "docker inspect"*-control-plane) echo kindest/node:v1.37.0@sha256:0123 ;;
  "docker images --quiet"*) ! grep -qxF "$3" "$STUB/images" 2>/dev/null || echo image-id ;;
  "docker save"*) echo "$4" >"$3" ;;
  "docker load"*/images/*) cat "$4" >>"$STUB/images" ;;
  "captf backup"*) mkdir -p "$2"; cp "$STUB/backup" "$2/captf-backup-20260101T000000Z.json" ;;
  "captf restore"*) echo '{"metadata": {}}' | tee "$STUB/class" >"$STUB/cluster" ;;
  "docker load"*) echo "Loaded image: loaded:new" ;;
  "captf module build"*) echo "loaded@sha256:${DIGEST:-0123456789abcdef}" ;;
  "docker port"*) echo 127.0.0.1:32768 ;;
  "kind get clusters") show kind ;;
  "kind create cluster"*) echo "${@: -3:1}" >"$STUB/kind"; touch "${@: -1}" ;;
  "kind export kubeconfig"*) touch "${@: -1}" ;;
  "kind delete cluster"*) rm -f "$STUB/kind" ;;
  "clusterctl version"*) echo "${CLUSTERCTL_VERSION:-v1.14.2}" ;;
  "clusterctl init"*--ipam*) echo '{"metadata": {}}' >"$STUB/ipam" ;;&
  "clusterctl init"*--infrastructure*) echo '{"metadata": {}}' >"$STUB/manager" ;;
  "clusterctl generate"*) echo '{kind: Cluster, metadata: {name: quickstart}}' ;;
  "clusterctl get kubeconfig"*) echo '{clusters: [{cluster: {server: "https://172.18.0.4:6443"}}]}' ;;
  *"config current-context") echo "${CONTEXT:-kind-captf-quickstart}" ;;
  *"/target get nodes --ignore"*) show target-nodes ;;
  *"/target get pods"*) show target-pods ;;
  *"/target create --filename=-") cat >>"$STUB/target-created" ;;
  *"/target get deployments"*ipam*) show target-ipam ;;
  *"/target get deployments"*) show target-manager ;;
  *"/target get providers.clusterctl"*) show target-provider ;;
  *"/target get clusters.cluster.x-k8s.io"*) show target-cluster ;;
  *"/target get secrets"*) show target-inputs ;;
  *"/target get "*) ;;
  *"get nodes --ignore"*) echo '{"status": {"nodeInfo": {"architecture": "arm64"}}}' ;;
  *"get deployments"*ipam*) show ipam ;;
  *"get providers.clusterctl"*) show provider ;;
  *"--dry-run=server"*) ;;
  *"get clusterclasses"*) show class ;;
  *"get secrets"*) show states ;;
  *" apply --server-side --filename=-") echo '{"metadata": {}}' >"$STUB/class" ;;
  *"get deployments"*) show manager ;;
  *"get namespace "*) show "namespace-$5" ;;
  *"get customresourcedefinitions"*) echo '{"metadata": {"name": "terraformclusters.example"}}' ;;
  *"get terraformclusters.example"*) show in-use ;;
  *"get clusters.cluster.x-k8s.io"*) show cluster ;;
  *"get terraformclusters,"*) show objects ;;
  *"get terraformclusters "*) echo '{"status": {"exports": {"load_balancer": "quickstart-lb"}}}' ;;
  *" create --filename=-") [[ $(cat) =~ \"name\":\ \"([a-z-]+) ]] && echo "$owned" >"$STUB/namespace-${BASH_REMATCH[1]}" ;;
  *" apply --server-side"*) cat >"$STUB/secret" ;;
  *" apply --filename=-") grep -q quickstart.captf.io/created && echo "$owned" >"$STUB/cluster" ;;
  *"delete clusters.cluster.x-k8s.io"*) rm "$STUB/cluster" ;;
esac
