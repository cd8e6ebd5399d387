//! Explains why a member waits or refuses to start. Operators follow this advice literally, so no step deletes data.

use gotext::shell_word;
use types::MemberId;

use super::{Directory, Objection, Reason, State};
use crate::log;

/// The steps that replace a member. Once it is removed, no peer dials it, and a restart could make it a cluster of its own.
pub const REPLACE: &str = "stop it and keep it from restarting; etcdctl member remove; move its data directory away; etcdctl \
    member add; start it with the printed --initial-cluster and --initial-cluster-state=existing";
/// The steps that grow a cluster again from its only member.
pub const REGROW: &str = "move the data directories of the others away, and add them one at a time: etcdctl member add; start \
    with the printed --initial-cluster and --initial-cluster-state=existing";
const RESTORE_ALL: &str = "stop all members, move their data directories away, and restore each from the same snapshot with \
    etcdutl, its own --name and --initial-advertise-peer-urls, the same --initial-cluster and a new --initial-cluster-token";

/// A wait or a refusal, with its advice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Notice {
    pub reason: Reason,
    pub member: MemberId,
    message: String,
    /// The flag that overrides the objection.
    flag: Option<String>,
}

impl Reason {
    /// Returns the field `reason-code` of the log record. Scripts match on it.
    pub fn code(self) -> &'static str {
        match self {
            Self::DirectoryInUse => "directory-in-use",
            Self::NotLost => "not-lost",
            Self::Emptied => "emptied",
            Self::Removed => "removed",
            Self::AddressInUse(_) => "address-in-use",
            Self::RestoredAlone => "restored-alone",
            Self::UnknownMembers => "unknown-members",
            Self::ClusterRunning => "cluster-running",
            Self::OtherData => "other-data",
            Self::LeftOut => "left-out",
            Self::OtherCluster(_) | Self::TwoClusters(_) => "other-cluster",
            Self::Unconfirmed => "unconfirmed",
        }
    }
}

impl Notice {
    pub fn new(directory: &Directory, objection: &Objection) -> Self {
        let flag = directory.token(objection).map(|token| directory.overrides.flag_with(&token));
        let mut message = explain(directory, objection);
        if flag.is_some() || message.contains(" --") {
            message +=
                ". A member with --config-file ignores flags, so set the keys of the same names in that file";
        }
        if let Some(flag) = &flag {
            message += &format!(
                ". Overriding this check can lose or split the data. Only if you have verified that it is mistaken, start with {flag}"
            );
        }
        Self { reason: objection.reason, member: directory.id, message, flag }
    }

    /// Writes the notice to the server log.
    pub fn log(&self) {
        let mut fields =
            vec![("reason-code", self.reason.code().into()), ("local-member-id", self.member.into())];
        fields.extend(self.flag.as_ref().map(|flag| ("override", flag.into())));
        log::warn(&self.message, &fields);
    }
}

/// Returns the command that restores this member as a cluster of one.
fn restore_alone_command(directory: &Directory) -> String {
    let Directory { path, name, advertised_urls, .. } = directory;
    let entries: Vec<_> = advertised_urls.iter().map(|url| format!("{name}={url}")).collect();
    format!(
        "etcdutl snapshot restore SNAPSHOT --name={} --initial-cluster={} --initial-advertise-peer-urls={} --data-dir={}",
        shell_word(name),
        shell_word(entries.join(",")),
        shell_word(advertised_urls.join(",")),
        shell_word(path)
    )
}

pub(super) fn explain(directory: &Directory, Objection { reason, witnesses }: &Objection) -> String {
    let Directory { id, cluster, path, name, .. } = directory;
    let force = format!(
        "stop all members, start the one with the wanted data once with --force-new-cluster, {REGROW}"
    );
    let replace = format!("{REPLACE}. If the other members have no quorum for that, {force}");
    let is_restored = directory.state == State::Restored;

    match reason {
        Reason::DirectoryInUse => format!(
            "{path} is the data directory of member {} ({id}), which is running at {witnesses}. Start {name} with its own data \
             directory. If that is lost, replace {name}: {REPLACE}",
            directory.own().map_or("", |own| &own.attributes.name)
        ),
        Reason::NotLost => format!(
            "--force-new-cluster is refused, because the cluster is not lost: a quorum of the other members is running \
             ({witnesses}). Starting {name} as a new cluster would make those members exit. Remove the flag to rejoin them. To \
             continue with only this member, stop the other members first"
        ),
        // The Kubernetes operator recognises the first words, which are etcd's.
        Reason::Emptied => format!(
            "member {id} has already been bootstrapped according to {witnesses}, but its data was not found. Check --data-dir, \
             --wal-dir and their mounts. If the data is lost, replace this member: {replace}"
        ),
        Reason::Removed => format!(
            "the settings describe the first start of member {id}, but the cluster has removed that member ({witnesses}). To \
             start its replacement, run etcdctl member add, unless that or etcdctl member replace has been done. Then move \
             {path} away if it holds files, and start with the printed --initial-cluster and --initial-cluster-state=existing"
        ),
        Reason::AddressInUse(other) if is_restored => format!(
            "this member was restored from a backup as a cluster of one, but members of cluster {other} are running \
             ({witnesses}), and clients would see two clusters. To keep the restored data, stop those members, start this one \
             again, {REGROW}. To keep their data, replace this member: {replace}"
        ),
        Reason::AddressInUse(other) => format!(
            "{path} has no data, but members of cluster {other} expect a peer at this address ({witnesses}). Check --data-dir, \
             --wal-dir and their mounts. To create an empty cluster, stop those members first. If they were just restored, \
             restore this member in the same way. Otherwise replace it: {replace}"
        ),
        Reason::RestoredAlone => format!(
            "this member was restored from a backup as a cluster of one with the peer URL {witnesses}, but its flags describe \
             a member of a larger cluster. If it is to be the only member, stop any others, move {path} and any --wal-dir away, \
             and restore it again, adding any --wal-dir and revision flags of the first restore: `{}`. To restore several \
             members, {RESTORE_ALL}. To repair only this member of a running cluster, replace it: {replace}",
            restore_alone_command(directory)
        ),
        Reason::UnknownMembers => format!(
            "{path} lists no other voter, but other members of cluster {cluster} are running ({witnesses}), so it was emptied, \
             restored or reverted without them. To keep this member's data, stop those members, start this one again, \
             {REGROW}. To keep their data, replace this member: {replace}"
        ),
        Reason::ClusterRunning => format!(
            "member {id} was restored from a backup, but its cluster is still running: {witnesses} has seen this member run \
             before, so the cluster's Raft log would be applied on top of the restored data. To restore the whole cluster, \
             {RESTORE_ALL}. To repair only this member, replace it instead: {replace}"
        ),
        Reason::OtherData => format!(
            "the members did not begin from the same data: this member from revision {}, and {witnesses}. Revision 1 is an \
             empty store. Initial members do not copy data from each other. If a quorum of the others serves the wanted \
             data, stop this member, move its data directory away, and start it with --initial-cluster-state=existing. \
             Otherwise {RESTORE_ALL}",
            directory.origin.map_or(0, |origin| origin.revision)
        ),
        Reason::LeftOut => format!(
            "{path} seems to hold the data from before the other members were restored or emptied ({witnesses}). Start any \
             member that is down. To keep this member's data, {force}. To keep the data of the others, replace this member: \
             {REPLACE}"
        ),
        Reason::OtherCluster(other) if is_restored => format!(
            "this member was restored from a backup as part of cluster {cluster}, and the other members still run another \
             cluster, {other} ({witnesses}). Restore each of them from the same snapshot, with the same --initial-cluster and \
             --initial-cluster-token. To repair only this member, replace it instead: {REPLACE}"
        ),
        Reason::OtherCluster(other) => format!(
            "cluster ID mismatch: {path} belongs to cluster {cluster}, but the other members run cluster {other} \
             ({witnesses}). Their data directories, or --initial-cluster-token, differ. To keep their data, start this member with its directory of that \
             cluster, or replace it: {REPLACE}. To keep this member's data, {force}"
        ),
        Reason::TwoClusters(other) => format!(
            "this member belongs to cluster {cluster} and {witnesses} to cluster {other}, and no quorum shows which cluster is \
             the right one. Start any member that is down. If that does not help, {force}"
        ),
        Reason::Unconfirmed => format!(
            "too few peers have answered. If the cluster was restored without this member, stop it, and start no other member \
             on its old data. Otherwise start the other members, and check that this member can reach their peer URLs: {}",
            directory.other_voters().map(|voter| voter.peer_urls.join(",")).collect::<Vec<_>>().join(", ")
        ),
    }
}
