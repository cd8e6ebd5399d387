# shellcheck shell=bash disable=SC2154 # The including script and settings.sh set the variables.
# Prepares the service to continue where the distribution's etcd stopped, or refuses the installation.
# It runs before the first installation, and never on an upgrade.

manual_page='docs/start/packages.md in the retcd manual'

say() { echo "retcd: $*" >&2; }

refuse() {
  say "not installed: $*"
  exit 1
}

is_older() { # version version
  [[ $1 != "$2" && $(printf '%s\n' "$1" "$2" | sort -V) == "$1"$'\n'* ]]
}

refuse_old_etcd() { # what was found
  cat >&2 << MESSAGE
retcd: not installed, because $1. retcd replaces etcd 3.5 or later.
retcd: The data and the settings are unchanged. To continue:
retcd: - In a cluster, upgrade every member to etcd 3.5 first. Wait until /version reports the
retcd:   cluster version 3.5.0, and install retcd again.
retcd: - For a single member, save a snapshot, remove the etcd packages (do not purge them), add
retcd:   ETCD_COMPAT_VERSION=3.5 to $settings_file, and install retcd again.
retcd: See $manual_page.
MESSAGE
  exit 1
}

# Succeeds if a unit passes flags that the distributions' units do not. Many guides edit the packaged unit in place.
has_own_flags() {
  [ -f "$1" ] || return 1
  local command
  command=$(logical_lines "$1" | sed -nE '/^ExecStart=/{s/--(name|data-dir|listen-client-urls)=[\\"]*\$//g;p}')
  [[ $command == *' --'* ]]
}

write_drop_in() { # name line...
  mkdir -p "$root$drop_ins"
  printf '%s\n' "# Written when retcd was installed. See $manual_page." '[Service]' "${@:2}" > "$root$drop_ins/$1"
}

# Adds compat-version as the first key of the configuration file. etcd ignores keys that it does not know.
add_to_config_file() { # version
  local file=$root$config_file first number
  first=$(sed 's/^\xef\xbb\xbf//' "$file" | grep -anvE '^[[:space:]]*(#|$)|^(---[[:space:]]*(#|$)|%)' | sed -n 1p)
  number=${first%%:*}
  if [[ ${first#*:} =~ ^(---)?[[:space:]]*\{ ]]; then
    sed -i --follow-symlinks "${number}s/{/{\"compat-version\": \"$1\", /" "$file"
  else
    sed -i --follow-symlinks -E "${number}s/^(\xef\xbb\xbf)?( *)/&compat-version: \"$1\"\n\2/" "$file"
  fi
}

add_to_settings_file() { # version
  local file=$root$settings_file
  [[ " ${environment_files[*]} " == *" $settings_file "* ]] || return 1
  mkdir -p "${file%/*}"
  [[ -e $file || ! -f $file.rpmsave ]] || cp -p "$file.rpmsave" "$file"
  printf '\n%s\n' "ETCD_COMPAT_VERSION=$1" >> "$file"
}

keep_cluster_version() { # version
  if [ -n "$config_file" ]; then
    add_to_config_file "$1" || refuse "add 'compat-version: \"$1\"' to $config_file, and install retcd again"
    say "the member will run as etcd $1: compat-version was added to $config_file"
  elif [ "$environment_is_reset" = yes ]; then
    # An empty Environment= would clear the variable in this package's drop-in.
    add_to_settings_file "$1" || refuse "set ETCD_COMPAT_VERSION=$1 in the service's environment, and install retcd again"
    say "the member will run as etcd $1: ETCD_COMPAT_VERSION was added to $settings_file"
  else
    write_drop_in 00-retcd-compat.conf "Environment=ETCD_COMPAT_VERSION=$1"
    say "the member will run as etcd $1, as set in $drop_ins/00-retcd-compat.conf"
  fi
}

# Compares the user's own compat-version with the data.
check_chosen_version() { # chosen stored
  [[ -n $2 && $1 =~ [0-9]+\.[0-9]+ ]] || return 0
  local chosen=${BASH_REMATCH[0]}
  if is_older "$chosen" "$2"; then
    refuse "compat-version is $chosen, which is lower than the cluster version $2. Correct or remove that setting"
  elif is_older "$2" "$chosen"; then
    say "warning: compat-version is $chosen, which is higher than the cluster version $2."
    say "When all members run as $chosen, the cluster version rises, and etcd $2 no longer starts on the data."
  fi
}

# The arguments are the versions, such as 3.5, of the installed etcd and of a removed package. Either may be empty.
take_over() {
  local installed=$1 removed=${2:-} own_unit=$root/etc/systemd/system/etcd.service unit database version='' chosen stored
  if [ -n "$installed" ] && is_older "$installed" 3.5; then refuse_old_etcd "etcd $installed is installed"; fi

  unit=$root/usr/lib/systemd/system/etcd.service
  if [[ -e $own_unit || -L $own_unit ]] || ! has_own_flags "$unit"; then unit=$own_unit; fi
  load_settings "$unit"
  chosen=$(setting compat-version)
  database=$(data_directory)/member/snap/db
  stored=$(stored_cluster_version "$root$database")
  if [ -n "$chosen" ]; then
    check_chosen_version "$chosen" "$stored"
  else
    # The cluster version is lower than the installed version until the last member has been upgraded.
    version=${stored:-$installed}
    # A removed 3.4 proves nothing: the cluster may have been upgraded with etcd's release archive since.
    if [[ -z $version && -n $removed ]] && ! is_older "$removed" 3.5; then version=$removed; fi
    [[ -n $version || ! -e $root$database ]] || version=3.5
    if [ -n "$version" ] && is_older "$version" 3.5; then
      refuse_old_etcd "the cluster version in $database is $version"
    elif [ -n "$version" ] && is_older 3.7 "$version"; then
      refuse "the member runs etcd $version, and this release of retcd implements 3.5 to 3.7"
    fi
  fi

  # retcd 0.3.0 and earlier wrote the last two.
  rm -f "$root$drop_ins"/00-retcd-{compat,paths,capabilities}.conf
  case $version in
    3.5 | 3.6) keep_cluster_version "$version" ;;
    3.7) say "the member will run as etcd 3.7, as before" ;;
  esac
  if [[ -z $chosen && -z $stored ]] && { [[ -n $version$removed || -f $own_unit ]] || grep -qs '^etcd:' "$root/etc/passwd"; }; then
    say "warning: this machine had an etcd before, but no cluster version was found in $database."
    say "The member will run as etcd ${version:-3.7}. If its cluster is older, set compat-version. See $manual_page."
  fi
  if [ "$unit" != "$own_unit" ]; then
    mkdir -p "${own_unit%/*}"
    cp "$unit" "$own_unit"
    say "the packaged unit had its own flags, and was kept as ${own_unit#"$root"}"
  fi
  [[ $exec_start == */usr/bin/etcd* ]] || say "warning: etcd.service does not run /usr/bin/etcd; see 'systemctl cat etcd'"
}
