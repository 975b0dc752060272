#!/bin/sh
# Saves and restores etcd's snapshots on a control plane machine. Usage: etcd-snapshots.sh restore|schedule|save URL
# clusterctl substitutes shell variables in braces and cloud-init expands Jinja, so this script uses neither syntax.
set -euf
action=$1
url=$2
# It has the files curlrc and restore, from the Secret <cluster>-snapshots.
settings=/etc/captf/etcd-snapshots
manifest=/etc/kubernetes/manifests/etcd.yaml
# Only the machine that runs kubeadm init has this file.
init_configuration=/run/kubeadm/kubeadm.yaml

fail() {
  echo "Cannot $action the etcd snapshot: $*" >&2
  exit 1
}

# Prints a field or a flag of etcd's static pod.
field() { sed -n "s/^[ -]*$1[=:] *//p" $manifest; }

# curl treats a redirect as a success, although it has transferred nothing.
transfer() {
  status=$(curl -fsS --globoff --retry 3 --max-time 900 --config $settings/curlrc --write-out '%{http_code}' "$@") || return
  case $status in
    *[!02]??) fail "$url responded with the status $status. If that is a redirect, use its target as the URL." ;;
  esac
}

# The folder is beside etcd's data, because /tmp can be in memory. Only root can read it.
create_work_folder() {
  work=$(mktemp -d -p /var/lib)
  trap 'rm -r "$work"' EXIT
}

# Runs a program of etcd's image, with the work folder as /mnt.
in_image() {
  ctr -n k8s.io run --rm --net-host --mount "type=bind,src=$work,dst=/mnt,options=rbind:rw" \
    --mount type=bind,src=/etc/kubernetes/pki/etcd,dst=/pki,options=rbind:ro "$(field image)" "$(basename "$work")" "$@"
}

save() {
  name=$(date -u +%Y%m%dT%H%M%SZ)-$(hostname).db
  create_work_folder
  in_image etcdctl --endpoints https://127.0.0.1:2379 --cacert /pki/ca.crt \
    --cert /pki/healthcheck-client.crt --key /pki/healthcheck-client.key snapshot save /mnt/db
  transfer --output /dev/null --upload-file "$work/db" "$url/$name" || fail "the upload to $url failed."
}

# Runs after kubeadm. The timer also fires at once, so a new machine need not wait an hour for its first snapshot.
schedule() {
  unit=/etc/systemd/system/etcd-snapshot
  printf '[Service]\nType=oneshot\nExecStart=/bin/sh %s save %s\n' "$0" "$url" >$unit.service
  printf '[Timer]\nOnActiveSec=0\nOnCalendar=hourly\n[Install]\nWantedBy=timers.target\n' >$unit.timer
  systemctl daemon-reload
  systemctl enable --now etcd-snapshot.timer
}

# Runs before kubeadm. A machine that joins never restores, so a forgotten name cannot put old data back.
restore() {
  [ -e $init_configuration ] || return 0
  name=$(grep . $settings/restore) || return 0
  # The Cluster may also have its own restore command, which runs first.
  [ ! -e /var/lib/etcd/member ] || return 0
  create_work_folder
  transfer --output "$work/db" "$url/$name" || fail "the download of $url/$name failed."
  # The first phase pulls the images. The second writes the manifest, which names the image and this member.
  kubeadm init phase preflight --config $init_configuration --ignore-preflight-errors all
  kubeadm init phase etcd local --config $init_configuration
  # The workers have seen newer revisions. A higher, compacted revision makes them list every object again.
  in_image etcdutl snapshot restore /mnt/db --data-dir /mnt/etcd --bump-revision 1000000000 --mark-compacted \
    --name "$(field initial-cluster | cut -d = -f 1)" --initial-cluster "$(field initial-cluster)" \
    --initial-advertise-peer-urls "$(field initial-advertise-peer-urls)" ||
    fail "$name is damaged, or Kubernetes is older than 1.34.3."
  mv "$work/etcd/member" /var/lib/etcd/
  # kubeadm init rejects an existing manifest, and by default also existing data.
  rm $manifest
  sed -i 's/^nodeRegistration:/&\n  ignorePreflightErrors: [DirAvailable--var-lib-etcd]/' $init_configuration
}

case $action in
  restore) restore ;;
  save) save ;;
  schedule) schedule ;;
  *) fail "the action must be restore, save or schedule." ;;
esac
