# shellcheck shell=bash disable=SC2034,SC2154 # The variables are shared with the other files here.
# How the scenarios handle Debian packages.

settings=/etc/default/etcd
etcd_package=etcd-server
zsh_directory=vendor-completions
state_after_fresh_install=started
own_scenarios=(upgrade_from_first_release beside_etcd_34 unattended_apt new_member_that_cannot_start with_backup_mount)

# Builds a package with the layout and the scripts' effects of Debian's etcd-server.
imitate() { # name version binary directory
  local stage=$scratch/stage
  install -D "$3" "$stage/usr/bin/etcd"
  mkdir -p "$stage"/{DEBIAN,etc/default,usr/lib/systemd/system}
  # shellcheck disable=SC2016 # systemd expands it.
  printf '%s\n' '[Service]' Type=notify User=etcd Environment=ETCD_NAME=%H Environment=ETCD_DATA_DIR=/var/lib/etcd/default \
    EnvironmentFile=-/etc/default/%p 'ExecStart=/usr/bin/etcd $DAEMON_ARGS' '[Install]' WantedBy=multi-user.target \
    > "$stage/usr/lib/systemd/system/etcd.service"
  printf '%s\n' "Package: $1" "Version: $2" 'Architecture: all' 'Maintainer: none <none@localhost>' \
    'Description: imitation' > "$stage/DEBIAN/control"
  # retcd 0.1.0 did not own the settings.
  if [ "$1" != retcd ]; then
    echo '# Settings' > "$stage$settings"
    echo "$settings" > "$stage/DEBIAN/conffiles"
  fi
  cat > "$stage/DEBIAN/postinst" << 'SCRIPT'
#!/bin/sh
getent passwd etcd || useradd --system --user-group etcd
install -d -o etcd -g etcd -m 0700 /var/lib/etcd
SCRIPT
  cat > "$stage/DEBIAN/prerm" << 'SCRIPT'
#!/bin/sh
[ "$1" != remove ] || systemctl stop etcd.service
SCRIPT
  cat > "$stage/DEBIAN/postrm" << 'SCRIPT'
#!/bin/sh
[ "$1" != purge ] || rm -rf /var/lib/etcd
SCRIPT
  chmod +x "$stage"/DEBIAN/p*
  dpkg-deb -Znone --build "$stage" "$4/$1-$2.deb" > /dev/null
  rm -r "$stage"
}

build_imitations() { # directory
  imitate etcd-server 3.4 "$upstream/3.4/etcd" "$1"
  imitate retcd 0.1.0 "$upstream/3.5/etcd" "$1"
}

apt_install() { DEBIAN_FRONTEND=noninteractive apt-get install --yes -o Dpkg::Options::=--force-confold "$@"; }

install_file() {
  if [ -n "${use_apt:-}" ]; then apt_install --reinstall "$1"; else dpkg --force-confold --install "$1"; fi
}

# Unlike dpkg, apt removes conflicting packages before the new package's scripts run. It also takes twice as long.
with_frontend() { use_apt=yes "$@"; }

# Runs a command while Debian's policy forbids packages to start services.
without_start() {
  printf '%s\n' '#!/bin/sh' 'exit 101' > /usr/sbin/policy-rc.d
  chmod +x /usr/sbin/policy-rc.d
  "$@" && rm /usr/sbin/policy-rc.d
}

install_etcd() {
  case $1 in
    3.4) install_file /check/etcd-server-3.4.deb ;;
    3.5) without_start install_file /srv/apt/etcd-server.deb ;;
  esac
}
install_retcd() { install_file "$package"; }
# dpkg runs the same steps for the same version as for a newer one.
upgrade_retcd() { install_retcd; }
complete_installation() { dpkg --configure retcd; }
remove() { dpkg --remove "$1"; }
is_installed() { [ "$(dpkg-query --show --showformat "\${db:Status-Status}" "$1")" = installed ]; }
clean_up_old_package() { must dpkg --purge etcd-server; }
check_ignored_script_failure() { fail "the installation succeeded, although the member is down"; }

expect_purge_to_keep() { # database reason
  must /var/lib/dpkg/info/retcd.postrm purge
  [[ -e $1 && -e $settings ]] || fail "a purge deleted data or settings despite $2"
}

check_purge() {
  local path database=/var/lib/etcd/default/member/snap/db
  must remove retcd
  for path in /usr/local/bin/etcd /etc/systemd/system/etcd.service; do
    touch "$path"
    expect_purge_to_keep "$database" "$path"
    rm "$path"
  done
  { expect_purge_to_keep "$database" 'an open database'; } 3< /var/lib/etcd/default/member/snap/db
  must dpkg --purge retcd
  [[ ! -e /var/lib/etcd && ! -e $settings ]] || fail "a purge left data or settings"
}

# Runs commands from old provisioning scripts, and then the rollback of the manual, with edited settings and no terminal.
unattended_apt() {
  local names
  must without_start apt_install etcd-server etcd-client
  write_settings
  start_new_member 3.5
  must with_frontend install_retcd
  expect_state started
  for names in etcd-client etcd-server 'etcd-server etcd-client' etcd; do
    # shellcheck disable=SC2086 # One argument for each name.
    must apt_install $names
    is_installed retcd || fail "installing $names removed retcd"
    expect_state running
  done

  # Without the two commands that install the certificates.
  must bash -ec "$(sed -n '/admin/d; s/^sudo //p' /usr/share/doc/retcd/docs/backup/snapshots.md)"
  must bash -ec "$(sed -n '/^## Roll back/,/^On Fedora/s/^sudo //p' /usr/share/doc/retcd/docs/start/packages.md)"
  is_installed etcd-server || fail "the rollback did not install etcd-server"
  expect_state started
  must systemctl start etcd-backup
  expect_service 3.5
}

# Configuration management may deliver the certificates after the package.
new_member_that_cannot_start() {
  write_settings ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379 ETCD_CERT_FILE=/etc/missing ETCD_KEY_FILE=/etc/missing
  must install_retcd
  expect_message 'the service failed to start'
}

# dpkg installs etcd-server 3.4 beside retcd, because the two do not conflict.
beside_etcd_34() {
  local before
  must without_start install_retcd
  expect_message 'systemctl start etcd'
  touch /var/lib/etcd/data
  before=$(fingerprint "$settings" /var/lib/etcd)
  must dpkg --force-confold --install /check/etcd-server-3.4.deb
  clean_up_old_package
  [ "$(fingerprint "$settings" /var/lib/etcd)" = "$before" ] || fail "the purge of etcd-server deleted settings or data"
}

# retcd 0.1.0 left the compatibility version to the user. An upgrade must not choose one, whatever the data says.
upgrade_from_first_release() {
  local before
  must install_file /check/retcd-0.1.0.deb
  write_settings
  start_new_member 3.5
  stop_service
  before=$(fingerprint "$settings" /var/lib/etcd)
  must without_start upgrade_retcd
  [ "$(fingerprint "$settings" /var/lib/etcd)" = "$before" ] || fail "the upgrade changed settings or data"
  [ ! -e /etc/systemd/system/etcd.service.d ] || fail "the upgrade wrote a drop-in"
}
