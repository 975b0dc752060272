# shellcheck shell=bash
# Settings and functions that the test cluster's scripts share.
set -euo pipefail
shopt -s inherit_errexit

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
home=${CAPTF_CLUSTER_HOME:-/var/tmp/captf-cluster}
# The Kubernetes version of real nodes, and the version from which the long scenarios upgrade them.
export NODE_VERSION=${NODE_VERSION:-v1.34.3}
export OLD_NODE_VERSION=${OLD_NODE_VERSION:-$NODE_VERSION}

log() { printf '%s: %s\n' "${0##*/}" "$*" >&2; }

die() {
  log "$*"
  exit 1
}

# Prints the comment at the top of the running script, and exits.
usage() {
  sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$0" >&2
  exit 2
}

prepare_home() {
  [ "$(id -u)" = 0 ] || die "Run this command as root. It installs packages and creates network namespaces."
  mkdir -p "$home"/{log,run,go,images,roots,repository}
  # After a reboot, the stored IDs belong to other processes.
  local marker old
  marker=$home/run/boot-$(</proc/sys/kernel/random/boot_id)
  touch "$marker"
  for old in "$home"/run/boot-*; do
    [ "$old" = "$marker" ] || rm -f "$old" "$home"/run/*.pid "$home"/cloud/engine?/pid
  done
}

# once NAME COMMAND...: runs the command unless a step of this name has succeeded. Concurrent callers wait for each other.
once() (
  name=$1
  exec 9>"$home/$name.lock"
  flock 9
  [ ! -e "$home/$name.done" ] || exit 0
  log "Installing $name (the first time only)."
  # In a condition, Bash would ignore the failures inside the command.
  set +e
  (
    set -e
    "${@:2}"
  ) >"$home/log/$name.log" 2>&1
  status=$?
  [ "$status" = 0 ] || die_with_log "$name" "The installation of $name failed."
  touch "$home/$name.done"
)

# die_with_log NAME MESSAGE
die_with_log() {
  tail --lines=20 "$home/log/$1.log" >&2
  die "$2 See $home/log/$1.log."
}

# wait_until SECONDS COMMAND...
wait_until() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || return 1
    sleep 0.5
  done
}

# start_service NAME COMMAND...: starts a process that runs until `cluster down`.
start_service() {
  setsid "${@:2}" >>"$home/log/$1.log" 2>&1 </dev/null 9>&- &
  echo $! >"$home/run/$1.pid"
}

# stop_services PREFIX: terminates the services whose names start with the prefix, and kills them after ten seconds.
stop_services() {
  local files=("$home"/run/"$1"*.pid)
  local pids
  [ -f "${files[0]}" ] || return 0
  mapfile -t pids < <(cat "${files[@]}")
  kill "${pids[@]}" 2>/dev/null || true
  wait_until 10 have_exited "${pids[@]}" || kill -KILL "${pids[@]}" 2>/dev/null || true
  rm -f "${files[@]}"
}

have_exited() { ! kill -0 "$@"; }

# start_cert_manager NAME KUBECONFIG CA_FOLDER: installs the stand-in for cert-manager.
start_cert_manager() {
  kubectl --kubeconfig "$2" apply --filename "$here/cert-manager.yaml" >/dev/null
  stop_services "$1-certificates"
  start_service "$1-certificates" python3 "$here/certificates.py" "$2" "$3"
}

# run_apt ROOT ARGUMENT...: stages run in parallel, and APT fails at once if another process holds its locks.
run_apt() { DEBIAN_FRONTEND=noninteractive flock --close /run/lock/captf-apt chroot "$1" apt-get -qq "${@:2}"; }

# install_debian_packages ROOT PACKAGE...: ROOT is / or a folder that bootstrap_debian created.
install_debian_packages() {
  run_apt "$1" update
  run_apt "$1" install --yes --no-install-recommends "${@:2}"
}

# extract_debian_binary PACKAGE NAME...: an installation of the package would also start its service, on all addresses.
extract_debian_binary() (
  folder=$(mktemp --directory)
  trap 'rm -rf "$folder"' EXIT
  cd "$folder"
  run_apt / update
  apt-get download -qq "$1"
  dpkg-deb --extract ./*.deb .
  cd usr/bin
  install "${@:2}" "$home/go"
)

# install_conda_packages FOLDER PACKAGE...
install_conda_packages() {
  command -v micromamba >/dev/null || die "micromamba is not on the PATH. Install it first."
  micromamba create --yes --quiet --channel conda-forge --prefix "$@" >&2
}

# bootstrap_debian FOLDER PACKAGE,PACKAGE [CODENAME]: creates a minimal Debian, by default 12, from the mirror that this machine uses.
bootstrap_debian() {
  local mirror
  # shellcheck disable=SC2016 # apt-get expands the format.
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' 'Codename: bookworm')
  debootstrap --variant=minbase --include="$2" "${3:-bookworm}" "$1" "${mirror%%$'\n'*}"
}

# copy_download_settings ROOT: copies this machine's DNS, APT and CA settings, so that APT works inside the folder.
copy_download_settings() {
  cp /etc/resolv.conf "$1/etc/"
  cp -a /etc/apt/apt.conf.d "$1/etc/apt/"
  cp -a /etc/ssl/certs/. "$1/etc/ssl/certs/"
  cp -a /usr/local/share/ca-certificates/. "$1/usr/local/share/ca-certificates/"
}

# Without inlining and debug information, Cluster API, etcd and kind compile a third faster.
# compile_go build|install ARGUMENT...
compile_go() { CGO_ENABLED=0 go "$1" -gcflags='all=-l -dwarf=false' "${@:2}"; }

# enter_go_module MODULE@VERSION [SIBLING_VERSION]: changes to a temporary Go module that requires the release. Call it in a subshell.
# `go install` rejects a release that replaces other modules with its own folders. Those are taken at SIBLING_VERSION instead.
enter_go_module() {
  go_module=$(mktemp --directory)
  trap 'rm -rf "$go_module"' EXIT
  cd "$go_module"
  export GOFLAGS=-mod=mod
  go mod init captf.invalid/build
  go mod edit -require "$1"
  [ -n "${2:-}" ] || return 0
  print_go_mod "$1" |
    jq --raw-output --arg version "$2" \
      '.Replace[]? | select(.New.Path | startswith("./")) | "-replace=\(.Old.Path)=\(.Old.Path)@\($version)"' |
    xargs --no-run-if-empty go mod edit
}

# print_go_mod MODULE@VERSION: prints the release's go.mod as JSON.
print_go_mod() { go mod edit -json "$(download_go_module "$1")/go.mod"; }

# download_go_module MODULE@VERSION: prints the folder with the release's source code.
download_go_module() { go mod download -json "$1" | jq --raw-output '.Dir // error(.Error)'; }

# Runs Buildah with the test cluster's own image storage.
run_buildah() { buildah --root "$home/storage" --runroot "$home/storage-run" --storage-driver overlay "$@"; }
