# shellcheck shell=bash disable=SC2034,SC2154 # The variables are shared with the other files here.
# The scenarios that both kinds of package must pass.

common_scenarios=(fresh_system over_etcd_35 after_removed_etcd with_config_file with_drop_ins over_etcd_34
  with_other_directories with_failing_start)

# Prints the names and checksums of the files under some paths.
fingerprint() { find "$@" -type f -exec cksum {} + | sort; }

must() { "$@" > "$installer_log" 2>&1 || fail "$* failed"; }

expect_message() { grep -q "$1" "$installer_log" || fail "the installer did not say: $1"; }

expect_refusal() { # reason
  local before
  before=$(fingerprint /etc /var/lib/etcd /usr/bin)
  if install_retcd > "$installer_log" 2>&1; then fail "the installation was not refused"; fi
  grep -q "not installed, because $1" "$installer_log" || fail "the refusal does not give the reason"
  grep -q 'upgrade every member to etcd 3.5' "$installer_log" || fail "the refusal does not say what to do"
  [ "$(fingerprint /etc /var/lib/etcd /usr/bin)" = "$before" ] || fail "the refused installation changed files"
}

# Writes settings as guides and Windows editors write them: with headings, quotes, CRLF and a byte order mark.
write_settings() { # further-line...
  {
    printf '\xef\xbb\xbf'
    printf '%s\r\n' '[member]' 'ETCD_NAME="m1"' "ETCD_LISTEN_CLIENT_URLS=\"http://127.0.0.1:2379\"" \
      "ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380" '' '[cluster]' "ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379" \
      "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380" "ETCD_INITIAL_CLUSTER=\"m1=http://127.0.0.1:2380\"" \
      ETCD_HEARTBEAT_INTERVAL=10 ETCD_ELECTION_TIMEOUT=100 "$@"
  } > "$settings"
}

# Starts the service on an empty data directory and writes a key.
start_new_member() { # version
  start_service
  eventually has_version "$1"
  control put greeting hello > /dev/null || fail "put failed"
}

check_files() {
  local program path
  [ "$(stat -c '%U:%G %a' /var/lib/etcd)" = 'etcd:etcd 700' ] || fail "/var/lib/etcd has another owner or mode"
  [ -s "$settings" ] || fail "there are no default settings"
  for program in etcd etcdctl etcdutl; do
    for path in "man/man1/$program.1.gz" "bash-completion/completions/$program" "zsh/$zsh_directory/_$program" \
      "fish/vendor_completions.d/$program.fish"; do
      [ -s "/usr/share/$path" ] || fail "/usr/share/$path is missing"
    done
  done
  [[ $(/usr/bin/etcd --version) == *'Built from: retcd '* ]] || fail "etcd --version"
  [[ $(/usr/bin/etcdctl version) == 'etcdctl version: '* ]] || fail "etcdctl version"
  [[ $(/usr/bin/etcdutl version) == 'etcdutl version: '* ]] || fail "etcdutl version"
  must systemd-analyze --man=no --recursive-errors=no verify etcd.service
  if grep -q etcd "$installer_log"; then fail "systemd-analyze verify complains"; fi
}

fresh_system() {
  must install_retcd
  if grep -q 'retcd: warning' "$installer_log"; then fail "a fresh installation warns"; fi
  expect_state "$state_after_fresh_install"
  check_files
  stop_service
  rm -rf /var/lib/etcd/*
  write_settings
  add_drop_in log StandardError=append:/var/log/member.log
  start_new_member 3.7
  stop_service
  if grep -qv '^{"level":"[a-z]*","ts":".*"msg":".*}$' /var/log/member.log; then fail "the log is not JSON"; fi

  start_service
  must remove retcd
  expect_state stopped
  [ ! -e /usr/bin/etcd ] || fail "the binary is still there"
  must install_retcd
  expect_service 3.7
  check_purge
}

over_etcd_35() {
  local before
  must install_etcd 3.5
  install -d -o etcd -m 0700 /srv/m1
  write_settings 'ETCD_DATA_DIR="/srv/m1"'
  before=$(fingerprint "$settings")
  must systemctl enable --now etcd
  expect_state started
  start_new_member 3.5

  must install_retcd
  if is_installed "$etcd_package"; then fail "$etcd_package is still installed"; fi
  expect_state started
  must systemctl is-enabled etcd
  eventually has_version 3.5
  expect_key

  clean_up_old_package
  expect_state running
  must upgrade_retcd
  expect_state started
  must systemctl is-enabled etcd
  eventually has_version 3.5
  expect_key

  must remove retcd
  expect_state stopped
  must install_etcd 3.5
  [ "$(fingerprint "$settings")" = "$before" ] || fail "the settings changed"
  expect_service 3.5
}

after_removed_etcd() {
  must install_etcd 3.5
  write_settings
  start_new_member 3.5
  # Only the cluster's own record may count.
  control put clusterVersion 3.4.0 > /dev/null
  stop_service
  must remove "$etcd_package"
  must install_retcd
  clean_up_old_package
  expect_service 3.5
  echo ETCD_COMPAT_VERSION=3.6 >> "$settings"
  expect_service 3.6

  # Now the data is that of a 3.6 cluster.
  must remove retcd
  echo ETCD_COMPAT_VERSION=3.5 >> "$settings"
  if install_retcd > "$installer_log" 2>&1; then fail "a version lower than the data's was accepted"; fi
  expect_message 'lower than the cluster version 3.6'
  sed -i /ETCD_COMPAT_VERSION/d "$settings"
  must install_retcd
  expect_service 3.6
}

with_config_file() {
  local file=/etc/etcd.yml
  must install_etcd 3.5
  write_settings ETCD_CONFIG_FILE=/etc/etcd.yml
  printf '%s\n' '# A comment' --- 'name: m2' "data-dir: '/var/lib/etcd/other' # Not the default" \
    "listen-client-urls: http://127.0.0.1:2379" "advertise-client-urls: http://127.0.0.1:2379" \
    "listen-peer-urls: http://127.0.0.1:2380" 'heartbeat-interval: 10' 'election-timeout: 100' > "$file"
  start_new_member 3.5
  stop_service
  must remove "$etcd_package"
  must install_retcd
  expect_service 3.5

  # The user's own setting is left alone.
  must remove retcd
  sed -i 's/^compat-version: .*/compat-version: 3.6/' "$file"
  must install_retcd
  [ "$(grep compat-version "$file")" = 'compat-version: 3.6' ] || fail "the user's compat-version was changed"
  expect_message 'higher than the cluster version 3.5'
}

# There is no database, so the version is that of the package.
with_drop_ins() {
  local directory=systemd/system/etcd.service.d
  must install_etcd 3.5
  mkdir -p "/usr/lib/$directory"
  add_drop_in override Environment=
  printf '%s\n' '[Service]' User=root > "/usr/lib/$directory/user.conf"
  # root needs its capabilities to write to the directory of the user etcd.
  chmod 700 /var/lib/etcd
  write_settings ETCD_DATA_DIR=/var/lib/etcd/m1
  must with_frontend install_retcd
  expect_message 'no cluster version was found'
  grep -qx ETCD_COMPAT_VERSION=3.5 "$settings" || fail "the version is not in the settings file"
  start_new_member 3.5
}

expect_failed_rollout() { # command...
  if "$@" > "$installer_log" 2>&1; then check_ignored_script_failure; fi
  expect_message 'retcd: error: this member is down'
}

with_failing_start() {
  must install_etcd 3.5
  # etcd ignores this variable.
  write_settings ETCD_BACKUP_URL=unknown://archive
  start_new_member 3.5
  expect_failed_rollout with_frontend install_retcd
  # An automatic restart must not read the old settings while the installation is completed.
  systemctl stop etcd
  write_settings
  must complete_installation
  expect_state started
  expect_key

  # An upgrade fails in the same way, here because the member never becomes ready.
  clean_up_old_package
  control member add absent --peer-urls http://127.0.0.1:2390 > /dev/null
  add_drop_in timeout TimeoutStartSec=200ms
  expect_failed_rollout upgrade_retcd
}

over_etcd_34() {
  must install_etcd 3.4
  write_settings
  must systemctl enable --now etcd
  expect_state started
  start_new_member 3.4
  # The files of a paused member do not change, so they can be compared.
  systemctl kill --signal STOP etcd
  eventually is_paused
  with_frontend expect_refusal 'etcd 3.4 is installed'
  systemctl kill --signal CONT etcd
  is_installed "$etcd_package" || fail "$etcd_package was removed"
  expect_state running

  must remove "$etcd_package"
  expect_refusal 'the cluster version in .* is 3.4'
  # What the message tells the user of a single member to do.
  [ ! -e "$settings.rpmsave" ] || mv "$settings"{.rpmsave,}
  echo ETCD_COMPAT_VERSION=3.5 >> "$settings"
  must install_retcd
  expect_service 3.5
}
