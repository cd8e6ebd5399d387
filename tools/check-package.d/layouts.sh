# shellcheck shell=bash disable=SC2154 # run-scenario and deb.sh or rpm.sh set the variables.
# The scenarios about where a member keeps its files.

# Each is the parent of a data directory and the parent of a WAL directory. A common hardening option breaks each.
layouts=('/var/lib/etcd /mnt/wal' '/tmp/etcd /home/etcd' '/usr/local/etcd /dev/shm/etcd' '/var/tmp/etcd /etc/etcd-wal')

use_layout() {
  local data=${1% *} wal=${1#* }
  echo "layout: $1"
  install -d -o etcd -g etcd "$data/" "$wal"
  write_settings "ETCD_DATA_DIR=$data/data" "ETCD_WAL_DIR=$wal/wal"
}

with_other_directories() {
  local layout
  must install_etcd 3.5
  mv /var/lib/etcd /srv/disk
  ln -s /srv/disk /var/lib/etcd
  for layout in "${layouts[@]}"; do
    stop_service
    use_layout "$layout"
    start_new_member 3.5
  done

  must install_retcd
  expect_key
  stop_service
  for layout in "${layouts[@]}"; do
    use_layout "$layout"
    expect_service 3.5
    # A member is replaced on emptied directories. rm fails if stopping the service has deleted the files.
    rm -r "${layout% *}"/data/* "${layout#* }"/wal/*
    start_new_member 3.5
    stop_service
  done

  # A relative link, to another link.
  use_layout "${layouts[0]}"
  ln -s disk /srv/link
  ln -sfn ../../srv/link /var/lib/etcd
  expect_service 3.5
}

set_backup_mount() { # options
  echo "/srv/share /mnt/backup none bind,nofail$1 0 0" > /etc/fstab
  systemctl daemon-reload
}

# Runs the commands of the manual, and then takes the file system away.
with_backup_mount() {
  write_settings
  must install_retcd
  start_new_member 3.7
  mkdir /srv/share /mnt/backup
  set_backup_mount ''
  systemctl start mnt-backup.mount
  must bash -ec "$(sed -n '/^ *sudo -u/d; s/^ *sudo //p' /usr/share/doc/retcd/docs/backup/storage.md)"
  sed -n 's|^ *backup-url: file:|ETCD_BACKUP_URL=file:|p' /usr/share/doc/retcd/docs/backup/storage.md >> /etc/default/etcd
  must systemctl restart etcd
  must etcdctl backup now
  expect_state started

  umount --lazy /mnt/backup
  set_backup_mount ,x-systemd.requires=missing.service
  expect_state running
  stop_service
  start_service
  expect_state started
  control put written without-backup > /dev/null

  set_backup_mount ''
  systemctl start mnt-backup.mount
  # The member reports the missing archive until its next attempt to open it.
  eventually etcdctl backup now
  expect_state running
}
