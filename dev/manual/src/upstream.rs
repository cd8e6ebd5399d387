//! The commands and flags of upstream's etcdctl and etcdutl. The reference pages mark everything else as a retcd extension.

/// The commands of one upstream tool. Each row is a command without the tool's name, and the flags that it defines, separated
/// by spaces. The row with the empty command has the global flags.
pub struct Upstream {
    /// The commands and flags of etcd 3.7.
    current: &'static [(&'static str, &'static str)],
    /// The commands and flags that etcd 3.5 had and 3.6 removed.
    removed: &'static [(&'static str, &'static str)],
}

/// Where a command or flag comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// etcd 3.7 has it.
    Etcd,
    /// etcd 3.5 had it, and retcd keeps it for existing scripts.
    Etcd3_5,
    /// Only retcd has it.
    Retcd,
}

impl Upstream {
    /// Returns the origin of a command or, if `flag` is given, of that flag of the command.
    pub fn origin(&self, command: &str, flag: Option<&str>) -> Origin {
        let matches = |(name, flags): &(&str, &str)| {
            *name == command && flag.is_none_or(|flag| flags.split(' ').any(|known| known == flag))
        };
        if self.current.iter().any(matches) {
            Origin::Etcd
        } else if self.removed.iter().any(matches) {
            Origin::Etcd3_5
        } else {
            Origin::Retcd
        }
    }
}

pub const ETCDCTL: Upstream = Upstream {
    current: &[
        (
            "",
            "auth-jwt-token cacert cert command-timeout debug dial-timeout discovery-srv discovery-srv-name endpoints hex \
             insecure-discovery insecure-skip-tls-verify insecure-transport keepalive-time keepalive-timeout key \
             max-recv-bytes max-request-bytes password user write-out",
        ),
        ("alarm disarm", ""),
        ("alarm list", ""),
        ("auth disable", ""),
        ("auth enable", ""),
        ("auth status", ""),
        ("check datascale", "auto-compact auto-defrag load prefix"),
        ("check perf", "auto-compact auto-defrag load prefix"),
        ("compaction", "physical"),
        ("completion", ""),
        ("defrag", "cluster"),
        ("del", "from-key prefix prev-kv range"),
        ("downgrade cancel", ""),
        ("downgrade enable", ""),
        ("downgrade validate", ""),
        ("elect", "listen"),
        ("endpoint hashkv", "cluster rev"),
        ("endpoint health", "cluster"),
        ("endpoint status", "cluster"),
        (
            "get",
            "consistency count-only from-key keys-only limit max-create-rev max-mod-rev min-create-rev min-mod-rev order \
             prefix print-value-only rev sort-by stream",
        ),
        ("help", ""),
        ("lease grant", ""),
        ("lease keep-alive", "once"),
        ("lease list", ""),
        ("lease revoke", ""),
        ("lease timetolive", "keys"),
        ("lock", "ttl"),
        (
            "make-mirror",
            "dest-cacert dest-cert dest-insecure-transport dest-key dest-password dest-prefix dest-user max-txn-ops \
             no-dest-prefix prefix rev",
        ),
        ("member add", "learner peer-urls"),
        ("member list", "consistency"),
        ("member promote", ""),
        ("member remove", ""),
        ("member update", "peer-urls"),
        ("move-leader", ""),
        ("options", ""),
        ("put", "ignore-lease ignore-value lease prev-kv"),
        ("role add", ""),
        ("role delete", ""),
        ("role get", ""),
        ("role grant-permission", "from-key prefix"),
        ("role list", ""),
        ("role revoke-permission", "from-key prefix"),
        ("snapshot save", ""),
        ("txn", "interactive"),
        ("user add", "interactive new-user-password no-password"),
        ("user delete", ""),
        ("user get", "detail"),
        ("user grant-role", ""),
        ("user list", ""),
        ("user passwd", "interactive"),
        ("user revoke-role", ""),
        ("version", ""),
        ("watch", "interactive prefix prev-kv progress-notify rev"),
    ],
    removed: &[("defrag", "data-dir"), ("snapshot restore", RESTORE_FLAGS), ("snapshot status", "")],
};

const RESTORE_FLAGS: &str = "bump-revision data-dir initial-advertise-peer-urls initial-cluster initial-cluster-token \
                             initial-memory-map-size mark-compacted name skip-hash-check wal-dir";

pub const ETCDUTL: Upstream = Upstream {
    current: &[
        ("", "timeout write-out"),
        ("completion", ""),
        ("defrag", "data-dir"),
        ("hashkv", "rev"),
        ("help", ""),
        ("migrate", "data-dir force target-version"),
        ("snapshot restore", RESTORE_FLAGS),
        ("snapshot status", ""),
        ("version", ""),
    ],
    removed: &[
        ("backup", "backup-dir backup-wal-dir data-dir wal-dir with-v3"),
        ("check v2store", "data-dir wal-dir"),
    ],
};

#[cfg(test)]
mod tests {
    use cli::CommandSpec;

    use super::*;

    fn check<R>(root: &'static CommandSpec<R>, upstream: &Upstream) {
        for (name, flags) in upstream.current.iter().chain(upstream.removed) {
            let (mut command, mut known) = (root, root.persistent.to_vec());
            for word in name.split_whitespace() {
                let child = command.children.iter().find(|child| child.name == word);
                command = child.unwrap_or_else(|| panic!("{} has no command {name}", root.name));
                known.extend(command.persistent);
            }
            known.extend(command.flags);
            for flag in flags.split_whitespace() {
                assert!(known.iter().any(|spec| spec.name == flag), "{} {name} has no --{flag}", root.name);
            }
        }
    }

    #[test]
    fn retcd_has_every_upstream_command_and_flag() {
        check(&etcdctl::ROOT, &ETCDCTL);
        check(&etcdutl::ROOT, &ETCDUTL);
    }

    #[test]
    fn a_flag_can_have_a_different_origin_than_its_command() {
        assert_eq!(ETCDCTL.origin("get", None), Origin::Etcd);
        assert_eq!(ETCDCTL.origin("get", Some("kube")), Origin::Retcd);
        assert_eq!(ETCDCTL.origin("defrag", Some("data-dir")), Origin::Etcd3_5);
        assert_eq!(ETCDCTL.origin("doctor", None), Origin::Retcd);
    }
}
