# shellcheck shell=bash disable=SC2154 # The including script sets root.
# Creates the user etcd and /var/lib/etcd. Whatever exists already is left unchanged.

account_entry() { # passwd|group
  if [ -n "$root" ]; then grep '^etcd:' "$root/etc/$1"; else getent "$1" etcd; fi
}

create_account() {
  local uid gid
  account_entry group > /dev/null || groupadd ${root:+--prefix "$root"} --system etcd
  account_entry passwd > /dev/null ||
    useradd ${root:+--prefix "$root"} --system --gid etcd --home-dir /var/lib/etcd --no-create-home \
      --shell /usr/sbin/nologin etcd
  [[ ! -e $root/var/lib/etcd && ! -L $root/var/lib/etcd ]] || return 0
  # Numeric IDs, because the names are unknown outside the root.
  IFS=: read -r _ _ uid gid _ <<< "$(account_entry passwd)"
  install -d -m 0700 -o "$uid" -g "$gid" "$root/var/lib/etcd"
}
