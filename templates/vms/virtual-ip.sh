# Starts keepalived, which assigns the virtual IP to one of the nodes whose API server is ready.
set -eu
address=$1
router_id=$2

fail() {
  echo "Cannot set up the virtual IP $address: $1" >&2
  exit 1
}

curl=$(command -v curl)
interface=$(ip -4 route show match "$address" scope link | awk '$1 != "default" { print $3; exit }')
[ -n "$interface" ] || fail "it must be an IPv4 address in a subnet of this machine."
if [ "$router_id" = auto ]; then
  router_id=$(echo "$address" | cut -d . -f 4)
fi
[ "$router_id" -ge 1 ] && [ "$router_id" -le 255 ] || fail "set VIRTUAL_ROUTER_ID to a number from 1 to 255."

cat >/etc/keepalived/keepalived.conf <<END
global_defs {
  enable_script_security
  script_user nobody
}
vrrp_script api_server {
  script "$curl --silent --fail --insecure --output /dev/null https://127.0.0.1:6443/readyz"
  interval 3
  fall 4
  init_fail
}
vrrp_instance control_plane {
  interface $interface
  virtual_router_id $router_id
  state BACKUP
  nopreempt
  virtual_ipaddress {
    $address
  }
  track_script {
    api_server
  }
}
END
systemctl enable keepalived
systemctl restart keepalived
