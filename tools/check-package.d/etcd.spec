# An imitation of the etcd package of Fedora and RHEL: the same paths, and scriptlets with the same effects.
%global __os_install_post %{nil}
%global _build_id_links none

Name: etcd
Version: %{etcd_version}
Release: 1
Summary: Imitation
License: Apache-2.0
AutoReqProv: no

%description
Imitation.

%install
install -D %{etcd_binary} %{buildroot}/usr/bin/etcd
mkdir -p %{buildroot}/etc/etcd %{buildroot}/var/lib/etcd %{buildroot}/usr/lib/systemd/system
printf '%%s\n' '#[Member]' 'ETCD_DATA_DIR="/var/lib/etcd/default.etcd"' > %{buildroot}/etc/etcd/etcd.conf
printf '%%s\n' '[Service]' Type=notify User=etcd WorkingDirectory=/var/lib/etcd/ EnvironmentFile=-/etc/etcd/etcd.conf \
  ExecStart=/usr/bin/etcd '[Install]' WantedBy=multi-user.target > %{buildroot}/usr/lib/systemd/system/etcd.service

%post
getent passwd etcd || useradd --system --user-group etcd
install -d -o etcd -g etcd /var/lib/etcd
systemctl daemon-reload

%preun
[ "$1" != 0 ] || systemctl --no-reload disable --now etcd.service

%files
/usr/bin/etcd
/usr/lib/systemd/system/etcd.service
%dir /etc/etcd
%config(noreplace) /etc/etcd/etcd.conf
%dir /var/lib/etcd
