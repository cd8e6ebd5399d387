# shellcheck shell=bash
# Tells the user if the installation leaves the service stopped.

# A member that is waiting for a quorum, or for its next attempt to start, is "activating".
is_started() { [[ $(systemctl is-active etcd.service 2> /dev/null) == @(active|activating) ]]; }

report_if_stopped() {
  is_started || echo "retcd: the service is not running. To start it, run: systemctl start etcd" >&2
}

report_failed_start() {
  echo "retcd: the service failed to start, or found no quorum in time. The end of 'journalctl -u etcd':" >&2
  journalctl --unit etcd.service --lines 10 --output cat --no-pager >&2 || true
}

# Fails the script, so that an automated rollout stops before the cluster loses its quorum.
abort_rollout() { # command that completes the installation
  echo "retcd: error: this member is down. Do not continue with the next one. Correct the cause, and run: $1" >&2
  exit 1
}
