# shellcheck shell=bash
# Controls and checks etcd.service in the container.

last_invocation=

property() { systemctl show --value --property "$1" etcd.service; }

# Returns when the service has reported that it is ready.
start_service() { systemctl start etcd.service || fail "the service did not start"; }

stop_service() {
  systemctl stop etcd.service
  [ "$(property Result)" = success ] || fail "the service stopped with the result $(property Result)"
}

is_paused() { ! grep -q '^State:.[^T]' "/proc/$(property MainPID)"/task/*/status; }

add_drop_in() { # name line...
  mkdir -p /etc/systemd/system/etcd.service.d
  printf '%s\n' '[Service]' "${@:2}" > "/etc/systemd/system/etcd.service.d/$1.conf"
  systemctl daemon-reload
}

control() { /check/etcdctl --dial-timeout 30s --command-timeout 30s "$@"; }

eventually() { # command...
  local deadline=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < deadline)) || fail "timed out waiting for: $*"
    sleep 0.05
  done
}

# Succeeds if both the member and the cluster report a version, such as 3.5.
has_version() {
  curl --silent --max-time 10 --output /results/version http://127.0.0.1:2379/version &&
    grep -q "\"etcdserver\":\"$1\..*\"etcdcluster\":\"$1\.0\"" /results/version
}

expect_key() { [ "$(control get greeting --print-value-only)" = hello ] || fail "the key is gone"; }

# Starts the service unless it is running, checks its version and the key that the scenario wrote, and stops it.
expect_service() { # version
  start_service
  eventually has_version "$1"
  expect_key
  stop_service
}

# Checks whether the service was started since the last call, is still running, or is stopped.
expect_state() { # started|running|stopped
  local state invocation
  state=$(property ActiveState)
  invocation=$(property InvocationID)
  case $state in
    inactive) state=stopped ;;
    active) if [ "$invocation" = "$last_invocation" ]; then state=running; else state=started; fi ;;
  esac
  last_invocation=$invocation
  [ "$state" = "$1" ] || fail "the service is $state, and should be $1"
}
