# Sourced by the scripts that wait for a condition.
# shellcheck shell=bash

# Repeats a command until it succeeds, and fails once the time is up. The log holds the output of the last attempt.
poll() { # seconds, log, command...
  local deadline=$((SECONDS + $1))
  until "${@:3}" > "$2" 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || return 1
    sleep 0.1
  done
}
