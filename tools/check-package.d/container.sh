# shellcheck shell=bash disable=SC2154 # tools/check-package sets the variables.
# Boots the container in which a scenario runs.

scenario_timeout_seconds=300
container='' cgroups=()

# Deletes the generators and units that no scenario needs. They take most of the time of a boot and of a daemon-reload.
trim_systemd() { # directory
  find "$1/system-generators" ! -type d ! -name systemd-fstab-generator -delete
  find "$1/system" ! -type d ! -name '*.target' ! -name 'systemd-journald*' -delete
}

# Unpacks the system, and adds the scenarios and what they need as /check.
prepare_system() {
  local system=$scratch/system
  mkdir "$system" "$scratch"/{results,root}
  tar -xf "$system_archive" --numeric-owner -C "$system"
  cp -r tools/check-package.d "$system/check"
  cp "$package" "$system/check/retcd.$format"
  cp "$upstream/3.5/etcdctl" "$system/check"
  echo '127.0.0.1 localhost' > "$system/etc/hosts"
  # With a machine ID, systemd skips the work of a first boot.
  tr -d - < /proc/sys/kernel/random/uuid > "$system/etc/machine-id"
  trim_systemd "$system/usr/lib/systemd"
  printf '%s\n' '[Unit]' SuccessAction=exit-force FailureAction=exit-force '[Service]' \
    "ExecStart=/check/run-scenario $format %i" StandardOutput=truncate:/results/output \
    > "$system/etc/systemd/system/scenario@.service"
}

# On a machine without systemd, nothing else gives the container cgroups of its own.
create_cgroups() { # scenario
  local mount hierarchy cgroup
  while read -r mount hierarchy; do
    # systemd-nspawn uses the same path in both hierarchies.
    cgroup=$mount$(sed -n "s/^[0-9]*:$hierarchy://p" /proc/self/cgroup)/check-package-$$-$1
    mkdir -p "$cgroup"
    cgroups+=("$cgroup")
  done < <(awk '$2 !~ "^/sys/fs/cgroup" { next } $3 == "cgroup2" { print $2 } $4 ~ /name=systemd/ { print $2, "name=systemd" }' /proc/mounts)
}

remove_container() {
  local cgroup
  if [ -n "$container" ]; then
    kill "$container" 2> /dev/null || true
    wait "$container" || true
  fi
  for cgroup in "${cgroups[@]}"; do find "$cgroup" -depth -type d -delete || say "could not remove $cgroup"; done
  container='' cgroups=()
}

run_in_container() { # scenario
  local options=() cgroup
  rm -rf "$scratch"/{upper,work,results/*}
  mkdir "$scratch"/{upper,work}
  mount -t overlay -o "lowerdir=$scratch/system,upperdir=$scratch/upper,workdir=$scratch/work" overlay "$scratch/root"
  if [ ! -d /run/systemd/system ]; then
    create_cgroups "$1"
    options=(--keep-unit)
  fi

  (
    for cgroup in "${cgroups[@]}"; do echo "$BASHPID" > "$cgroup/cgroup.procs"; done
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec timeout --verbose --kill-after 10 "$scenario_timeout_seconds" \
      systemd-nspawn --directory "$scratch/root" --bind "$scratch/results:/results" \
      --machine "check-package-$BASHPID" --register=no --private-network --link-journal=no --kill-signal=SIGKILL \
      --console=read-only "${options[@]}" --boot "systemd.unit=scenario@$1.service"
  ) > "$scratch/results/console" 2>&1 < /dev/null &
  container=$!
  # The exit status does not prove that the scenario has run.
  wait "$container" || true
  container=
  remove_container
  umount "$scratch/root"

  [ ! -e "$scratch/results/passed" ] || return 0
  tail -n 40 "$scratch"/results/* >&2
  say "$format: $1 FAILED"
  return 1
}
