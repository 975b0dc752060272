# shellcheck shell=bash
# Starts the components of Kubernetes as processes. Each cluster keeps its files in a folder whose name prefixes its services.

# ensure_ca FOLDER
ensure_ca() {
  [ ! -e "$1/ca.crt" ] || return 0
  mkdir -p "$1"
  openssl req -x509 -newkey rsa:2048 -nodes -keyout "$1/ca.key" -out "$1/ca.crt" -subj /CN=ca -days 30 2>/dev/null
}

# create_credentials FOLDER ADDRESS PORT: creates a CA, the API server's keys and an administrator's kubeconfig.
create_credentials() {
  local certs=$1/certs
  ensure_ca "$certs"
  openssl genrsa -out "$certs/sa.key" 2048 2>/dev/null
  sign_certificate "$certs" api /CN=kube-apiserver "IP:$2,IP:127.0.0.1,IP:10.96.0.1,DNS:kubernetes.default.svc,DNS:localhost"
  sign_certificate "$certs" admin /O=system:masters/CN=admin DNS:admin
  print_kubeconfig "$certs" admin "https://$2:$3" >"$1/kubeconfig"
}

# sign_certificate CA_FOLDER NAME SUBJECT ALTERNATIVE_NAMES
sign_certificate() {
  openssl req -newkey rsa:2048 -nodes -keyout "$1/$2.key" -out "$1/$2.csr" -subj "$3" 2>/dev/null
  openssl x509 -req -in "$1/$2.csr" -CA "$1/ca.crt" -CAkey "$1/ca.key" -CAcreateserial -days 30 -out "$1/$2.crt" \
    -extfile <(echo "subjectAltName=$4") 2>/dev/null
}

# print_kubeconfig CA_FOLDER USER SERVER
print_kubeconfig() {
  cat <<EOF
apiVersion: v1
kind: Config
clusters: [{name: captf, cluster: {server: "$3", certificate-authority-data: $(base64 -w0 "$1/ca.crt")}}]
users: [{name: captf, user: {client-certificate-data: $(base64 -w0 "$1/$2.crt"), client-key-data: $(base64 -w0 "$1/$2.key")}}]
contexts: [{name: captf, context: {cluster: captf, user: captf}}]
current-context: captf
EOF
}

is_ready() { kubectl --kubeconfig "$1/kubeconfig" get --raw /readyz >/dev/null 2>&1; }

# start_component FOLDER COMPONENT COMMAND...: starts a service in the cluster's network namespace, if it has one.
start_component() {
  local name=${1##*/}
  local enter=()
  [ ! -e "/run/netns/captf-$name" ] || enter=(nsenter "--net=/run/netns/captf-$name")
  start_service "$name-$2" "${enter[@]}" "${@:3}"
}

# start_control_plane FOLDER ADDRESS PORT
start_control_plane() {
  local folder=$1
  local address=$2
  local port=$3
  local certs=$folder/certs
  local etcd=http://127.0.0.1:$((port + 2000))
  local peer=http://127.0.0.1:$((port + 2001))
  create_credentials "$folder" "$address" "$port"
  start_component "$folder" etcd etcd --data-dir "$folder/etcd" --unsafe-no-fsync \
    --listen-client-urls "$etcd" --advertise-client-urls "$etcd" \
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer"
  start_component "$folder" apiserver kube-apiserver --etcd-servers="$etcd" \
    --advertise-address="$address" --bind-address="$address" --secure-port="$port" \
    --client-ca-file="$certs/ca.crt" --tls-cert-file="$certs/api.crt" --tls-private-key-file="$certs/api.key" \
    --kubelet-preferred-address-types=InternalIP \
    --kubelet-client-certificate="$certs/admin.crt" --kubelet-client-key="$certs/admin.key" \
    --service-account-key-file="$certs/sa.key" --service-account-signing-key-file="$certs/sa.key" \
    --service-account-issuer=https://kubernetes.default.svc \
    --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction \
    --service-cluster-ip-range=10.96.0.0/16 --allow-privileged=true
  wait_until 120 is_ready "$folder" || die_with_log "${folder##*/}-apiserver" "The API server is not ready."
  start_component "$folder" controller-manager kube-controller-manager --kubeconfig="$folder/kubeconfig" \
    --use-service-account-credentials=true --service-account-private-key-file="$certs/sa.key" \
    --cluster-signing-cert-file="$certs/ca.crt" --cluster-signing-key-file="$certs/ca.key" --root-ca-file="$certs/ca.crt" \
    --leader-elect=false --allocate-node-cidrs=true --cluster-cidr=10.88.0.0/16 \
    --bind-address=127.0.0.1 --secure-port=$((port + 4000))
  wait_until 120 kubectl --kubeconfig "$folder/kubeconfig" -n default get serviceaccount default ||
    die_with_log "${folder##*/}-controller-manager" "The controller manager is not ready."
}

# run_ctr FOLDER ARGUMENT...
run_ctr() { ctr --address "$1/run/containerd.sock" --namespace k8s.io "${@:2}"; }

# import_image FOLDER NAME
import_image() { run_ctr "$1" images import "$home/images/$2.tar" >/dev/null; }

# start_containerd FOLDER
start_containerd() {
  local folder=$1
  mkdir -p "$folder"/{cni,run,"certs.d/$registry"}
  cat >"$folder/certs.d/$registry/hosts.toml" <<EOF
server = "http://$registry"
[host."http://$registry"]
  capabilities = ["pull", "resolve"]
EOF
  cat >"$folder/containerd.toml" <<EOF
version = 2
root = "$folder/containerd"
state = "$folder/run/containerd"
[grpc]
  address = "$folder/run/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$pause_image"
  restrict_oom_score_adj = true
  netns_mounts_under_state_dir = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$home/programs/lib/cni"
    conf_dir = "$folder/cni"
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "$folder/certs.d"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
      BinaryName = "$home/programs/bin/runc"
EOF
  cat >"$folder/cni/10-bridge.conflist" <<EOF
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "dataDir": "$folder/cni-data",
            "ranges": [[{"subnet": "10.88.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
EOF
  start_component "$folder" containerd containerd --config "$folder/containerd.toml"
  wait_until 60 test -S "$folder/run/containerd.sock" || die_with_log "${folder##*/}-containerd" "containerd did not start."
  import_image "$folder" pause
}

# start_kubelet FOLDER ADDRESS
start_kubelet() {
  local folder=$1
  local node=${folder##*/}
  local cgroup=captf${node#node}
  local hierarchy
  # A kubelet kills unknown pods in its cgroup, so each kubelet needs its own.
  for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/*/; do
    [ ! -f "$hierarchy/cgroup.procs" ] || mkdir -p "$hierarchy/$cgroup" 2>/dev/null || true
  done
  mkdir -p "$folder/manifests"
  sign_certificate "$folder/certs" kubelet "/O=system:nodes/CN=system:node:$node" "DNS:$node,IP:$2"
  print_kubeconfig "$folder/certs" kubelet "https://$2:6443" >"$folder/kubelet.kubeconfig"
  cat >"$folder/kubelet.yaml" <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: $folder/certs/ca.crt}}
authorization: {mode: Webhook}
cgroupDriver: cgroupfs
cgroupRoot: /$cgroup
failSwapOn: false
failCgroupV1: false
containerRuntimeEndpoint: unix://$folder/run/containerd.sock
staticPodPath: $folder/manifests
podLogsDir: $folder/pod-logs
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
tlsCertFile: $folder/certs/kubelet.crt
tlsPrivateKeyFile: $folder/certs/kubelet.key
localStorageCapacityIsolation: false
evictionHard: {memory.available: 100Mi, nodefs.available: "1%", imagefs.available: "1%"}
resolvConf: /dev/null
EOF
  start_component "$folder" kubelet kubelet --config="$folder/kubelet.yaml" --kubeconfig="$folder/kubelet.kubeconfig" \
    --hostname-override="$node" --node-ip="$2" --root-dir="$folder/kubelet"
}

# start_proxy FOLDER
start_proxy() {
  cat >"$1/proxy.yaml" <<EOF
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {kubeconfig: $1/kubeconfig}
clusterCIDR: 10.88.0.0/16
hostnameOverride: ${1##*/}
mode: iptables
conntrack: {maxPerCore: 0}
EOF
  start_component "$1" proxy kube-proxy --config="$1/proxy.yaml"
}
