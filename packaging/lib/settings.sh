# shellcheck shell=bash disable=SC2034,SC2154 # The including script sets root and packaged_unit, and reads the results.
# Works out the settings that the etcd service will start with, without a running systemd.

declare -A variables=()
exec_start='' working_directory=/ config_file='' environment_files=() environment_is_reset=no
drop_ins=/etc/systemd/system/etcd.service.d

# Prints a systemd or environment file without comments, carriage returns, outer spaces and line continuations.
logical_lines() {
  sed 's/\r$//; /^[[:space:]]*[#;]/d' "$1" |
    sed -e ':join' -e '/\\$/{N;s/\\\n//;b join' -e '}' -e 's/^[[:space:]]*//; s/[[:space:]]*$//'
}

# Records NAME=VALUE. Like systemd, it ignores any other line, such as a [member] heading.
assign() {
  [[ $1 =~ ^([A-Za-z_][A-Za-z0-9_]*)[[:space:]]*=[[:space:]]*(.*)$ ]] || return 0
  local name=${BASH_REMATCH[1]} value=${BASH_REMATCH[2]}
  case $value in \"*\" | \'*\') value=${value:1:-1} ;; esac
  variables[$name]=$value
}

# Prints the unit and its drop-ins, except this package's, in the order in which systemd applies them.
unit_lines() {
  local directory file name
  local -A by_name=()
  if [ -f "$1" ]; then logical_lines "$1"; else echo "$packaged_unit"; fi
  # A drop-in hides one of the same name in an earlier directory.
  for directory in /lib /usr/lib /usr/local/lib /run /etc; do
    for file in "$root$directory"/systemd/system/etcd.service.d/*.conf; do
      if [[ -e $file && $file != */00-retcd-* ]]; then by_name[${file##*/}]=$file; fi
    done
  done
  while IFS= read -r name; do
    if [[ -n $name && -f ${by_name[$name]} ]]; then echo; logical_lines "${by_name[$name]}"; fi
  done <<< "$(printf '%s\n' "${!by_name[@]}" | sort)"
}

# Sets the variables at the top of this file. The argument is a unit file that overrides
# the packaged unit. It need not exist.
load_settings() {
  local line value file word="^[[:space:]]*((\"[^\"]*\"|'[^']*'|[^[:space:]\"'])+)(.*)$"
  while IFS= read -r line; do
    value=${line#*=}
    value=${value//%[pN]/etcd}
    value=${value//%H/$HOSTNAME}
    case $line in
      Environment=) variables=() environment_is_reset=yes ;;
      Environment=*)
        while [[ $value =~ $word ]]; do
          value=${BASH_REMATCH[3]}
          assign "${BASH_REMATCH[1]//[\"\']/}"
        done
        ;;
      EnvironmentFile=) environment_files=() ;;
      EnvironmentFile=*) environment_files+=("${value#-}") ;;
      ExecStart=*) exec_start=$value ;;
      WorkingDirectory=*) working_directory=${value#-} ;;
    esac
  done <<< "$(unit_lines "$1")"
  for file in "${environment_files[@]}"; do
    # rpm gives this name to the edited settings of a package that it removes.
    [ -f "$root$file" ] || file=$file.rpmsave
    [ -f "$root$file" ] || continue
    while IFS= read -r line; do assign "$line"; done <<< "$(logical_lines "$root$file")"
  done

  value=$exec_start exec_start=
  while [[ $value =~ ^([^$]*)\$\{?([A-Za-z0-9_]*)\}?(.*)$ ]]; do
    exec_start+=${BASH_REMATCH[1]}${variables[${BASH_REMATCH[2]:-_}]:-}
    value=${BASH_REMATCH[3]}
  done
  exec_start+=$value
  exec_start=${exec_start//[\"\'\\]/}
  config_file=$(absolute "$(flag_or_variable config-file)")
}

# Resolves a path as the service does. An empty path stays empty.
absolute() {
  case $1 in '' | /*) echo "$1" ;; *) echo "${working_directory%/}/$1" ;; esac
}

flag_or_variable() {
  local name=ETCD_${1//-/_}
  if [[ $exec_start =~ .*[[:space:]]--?$1(=|[[:space:]]+)([^[:space:]]*) ]]; then
    echo "${BASH_REMATCH[2]}"
  else
    echo "${variables[${name^^}]:-}"
  fi
}

# Prints the value of a setting, such as data-dir. With a configuration file (YAML or JSON), etcd ignores flags
# and environment variables.
setting() {
  if [ -z "$config_file" ]; then
    flag_or_variable "$1"
    return
  fi
  [ -f "$root$config_file" ] || return 0
  local text value key="(^|"$'\n'"|[{,])[[:blank:]]*[\"']?$1[\"']?[[:blank:]]*:"
  local scalar=$'^[^,}\n]*'
  text=$(sed -E 's/^\xef\xbb\xbf//; s/\r$//; s/(^|[[:space:]])#.*//' "$root$config_file")
  [[ $text =~ $key(.*) ]] || return 0
  text=${BASH_REMATCH[2]}
  [[ $text =~ $scalar ]] && read -r value <<< "${BASH_REMATCH[0]}"
  echo "${value//[\"\']/}"
}

data_directory() {
  local directory name
  directory=$(setting data-dir)
  name=$(setting name)
  absolute "${directory:-${name:-default}.etcd}"
}
