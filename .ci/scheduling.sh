# shellcheck shell=bash
# Runs stages in the foreground or the background, and cleans up after them.

background_pid=
background_log=

section() { printf '\n== %s (after %d min)\n' "$*" $((SECONDS / 60)); }

require_stages() {
  local stage
  for stage; do
    [ -f ".ci/stages/$stage" ] || die "Unknown stage $stage. The stages are: $(cd .ci/stages && echo *)."
  done
}

run() {
  local stage
  for stage; do
    section "$stage"
    .ci/stage "$stage"
  done
}

# Runs stages one after another in a new process group, with the priority in NICENESS.
start_in_background() {
  local commands
  commands=$(printf '.ci/stage %s background;' "$@")
  background_log=dist/$1.log
  section "in the background: $*"
  if [ -n "${NICENESS:-}" ]; then
    # Linux may divide the CPU time between sessions first (autogroups), so the new session also gets the priority.
    setsid nice -n "$NICENESS" sh -ec "echo $NICENESS >/proc/self/autogroup || true; $commands" >"$background_log" 2>&1 </dev/null &
  else
    set -m
    sh -ec "$commands" >"$background_log" 2>&1 </dev/null &
    set +m
  fi
  background_pid=$!
}

# Prints the output of the background stages until they end, and returns their status.
wait_for_background() {
  section "$background_log"
  tail --lines=+1 --follow --pid="$background_pid" "$background_log"
  wait "$background_pid"
  background_pid=
}

clean_up_on_exit() {
  trap clean_up EXIT
  trap 'exit 143' TERM INT
}

clean_up() {
  local status=$?
  if [ -n "$background_pid" ]; then
    kill -- "-$background_pid" 2>/dev/null || true
    tail --lines=50 "$background_log" || true
  fi
  remove_clusters
  section durations
  cat dist/durations || true
  [ "$status" = 0 ] || section "failed with status $status" >&2
}
