# shellcheck shell=bash disable=SC2034,SC2154 # The variables are shared with the other files here.
# How the scenarios handle RPMs.

settings=/etc/etcd/etcd.conf
etcd_package=etcd
zsh_directory=site-functions
state_after_fresh_install=stopped
own_scenarios=(over_edited_unit)

build_imitations() { # directory
  local version
  tools/needs rpmbuild:rpm
  for version in 3.4 3.5; do
    rpmbuild -bb --quiet --define "_topdir $scratch/top" --define "_tmppath $scratch" --define "_dbpath $scratch/db" \
      --define "_rpmdir $1" --define "_rpmfilename etcd-$version.rpm" --define '_binary_payload w0.ufdio' \
      --define "etcd_version $version" --define "etcd_binary $upstream/$version/etcd" tools/check-package.d/etcd.spec
  done
}

run_rpm() { rpm --dbpath /var/lib/rpm "$@"; }
# The system's commands belong to no RPM, so dependencies cannot be checked. Checksums only cost time.
install_options=(--nodeps --nodigest --nofiledigest --nosignature)
install_etcd() { run_rpm --upgrade "${install_options[@]}" "/check/etcd-$1.rpm"; }
install_retcd() { run_rpm --upgrade "${install_options[@]}" "$package"; }
# rpm runs the same scriptlets, with the same arguments, as for a newer version.
upgrade_retcd() { run_rpm --reinstall "${install_options[@]}" "$package"; }
complete_installation() { systemctl restart etcd; }
# The system has no dnf, which would run the same transaction.
with_frontend() { "$@"; }
remove() { run_rpm --erase --nodeps "$1"; }
is_installed() { run_rpm --query --quiet "$1"; }

# Only dpkg can purge.
clean_up_old_package() { :; }
check_purge() { :; }

# Whether a failed posttrans scriptlet changes the exit status depends on the version of rpm.
check_ignored_script_failure() { expect_message 'scriptlet failed'; }

# The unit was edited in place, and the settings were not: rpm would overwrite the one and delete the other.
over_edited_unit() {
  local before
  must install_etcd 3.5
  sed -i 's/^ExecStart=.*/& --max-txn-ops=500/' /usr/lib/systemd/system/etcd.service
  before=$(fingerprint "$settings")
  must install_retcd
  expect_message 'systemctl start etcd'
  [ "$(fingerprint "$settings")" = "$before" ] || fail "the settings changed"
  grep -q -e --max-txn-ops=500 /etc/systemd/system/etcd.service || fail "the edited unit is gone"
  [[ $(property Environment) == *ETCD_COMPAT_VERSION=3.5* ]] || fail "the installed version was not kept"
  expect_state stopped
  [ "$(property UnitFileState)" = disabled ] || fail "a disabled service was enabled"
}
