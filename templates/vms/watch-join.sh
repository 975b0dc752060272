#!/bin/sh
# Runs beside kubeadm join on a new control plane machine. The argument is the ID of the process that runs kubeadm.
#
# kubeadm adds the machine to etcd first, and the kubelet then registers its Node through the machine's own API server.
# Cluster API destroys a machine without a Node without removing its member, so a single other member loses its quorum.
# This script therefore gets the Node registered even if the API server cannot start, and leaves etcd if the join fails.
set -uf
exec >>/var/log/cloud-init-output.log 2>&1
cd /etc/kubernetes || exit
join=$1

is_joining() { kill -0 "$join" 2>/dev/null; }
etcd_flag() { sed -n "s/^ *- --$1=//p" manifests/etcd.yaml; }
server_in() { sed -n 's/^ *server: //p' "$1"; }
request() { curl --silent --fail --noproxy '*' --max-time 10 --cacert "$@"; }

has_joined() {
  [ -e /run/cluster-api/bootstrap-success.complete ] ||
    request pki/ca.crt --cert /var/lib/kubelet/pki/kubelet-client-current.pem --output /dev/null \
      "$own_server/api/v1/nodes/$(etcd_flag name)"
}

# api_server_starts ATTEMPTS SECONDS_BETWEEN
# An API server that runs responds (0, 22, 60), or keeps the connection open while it waits for etcd (28).
# One with a wrong setting can accept a connection too, but closes it as it exits.
api_server_starts() {
  for _ in $(seq "$1"); do
    request pki/ca.crt --max-time 5 --output /dev/null "$own_server/livez"
    case $? in 0 | 22 | 28 | 60) return 0 ;; esac
    sleep "$2"
  done
  return 1
}

connect_kubelet() {
  for file in bootstrap-kubelet.conf kubelet.conf; do
    [ ! -e $file ] || sed -i "s|server: .*|server: $1|" $file
  done
  systemctl restart kubelet
}

# call_etcd ACTION BODY
call_etcd() {
  request pki/etcd/ca.crt --cert pki/etcd/healthcheck-client.crt --key pki/etcd/healthcheck-client.key \
    --data "$2" "$other/v3/cluster/member/$1"
}

# Only another member is asked, so the last one is never removed. kubeadm's own reset needs a Node, and erases the data.
leave_etcd() {
  own=$(etcd_flag initial-advertise-peer-urls)
  for other in $(etcd_flag initial-cluster | tr , '\n' | grep -vF "=$own" | sed 's/.*=//; s/2380$/2379/'); do
    members=$(call_etcd list '{}') || continue
    id=$(echo "$members" | tr -d ' \n' | tr '{' '\n' | grep -F "\"$own\"" | sed 's/.*"ID":"\([0-9]*\)".*/\1/')
    [ -n "$id" ] || return 0
    call_etcd remove "{\"ID\": \"$id\"}" >/dev/null && return
  done
  return 1
}

until [ -s manifests/etcd.yaml ]; do
  is_joining || exit 0
  sleep 1
done
own_server=$(server_in bootstrap-kubelet.conf || server_in kubelet.conf)
is_redirected=
if ! api_server_starts 20 1; then
  echo "The API server of this machine has not started, so the kubelet registers through the cluster's endpoint."
  is_redirected=true
  connect_kubelet "$(server_in admin.conf)"
fi
# One failed request proves nothing, so the machine has another half minute after kubeadm has ended.
failures=0
until has_joined; do
  is_joining || failures=$((failures + 1))
  if [ $failures -gt 6 ] && leave_etcd; then
    echo "The join failed, and this machine has left etcd. Correct the cause. If the Machine then stays, delete it."
    break
  fi
  sleep 5
done
[ -n "$is_redirected" ] || exit 0
# A successful join does not prove that this API server runs: kubeadm 1.33.4 checks the cluster's endpoint instead.
# A Ready Node keeps the logs readable, but after an hour a MachineHealthCheck must be able to replace the machine.
api_server_starts 120 30
connect_kubelet "$own_server"
