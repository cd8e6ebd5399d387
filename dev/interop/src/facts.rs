//! Collects all data of a member that a client can see, to check that it is unchanged after a restart with another
//! binary.

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method};
use proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, HashKvRequest, HashKvResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, RangeRequest,
    RangeResponse,
};
use proto::mvccpb::KeyValue;

/// The client-visible state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseFacts {
    /// The lease ID.
    pub id: i64,
    /// The granted TTL in seconds.
    pub granted_ttl: i64,
    /// The attached keys, sorted.
    pub keys: Vec<Vec<u8>>,
}

/// The client-visible data of a member.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    /// Current revision.
    pub revision: i64,
    /// All live keys in order.
    pub kvs: Vec<KeyValue>,
    /// The leases, sorted by ID.
    pub leases: Vec<LeaseFacts>,
    /// HashKV of the current revision.
    pub hash: u32,
    /// The compacted revision, as reported by HashKV.
    pub compact_revision: i64,
    /// The ID, name and peer URLs of each member.
    pub members: Vec<(u64, String, Vec<String>)>,
    /// The member ID and type of each alarm.
    pub alarms: Vec<(u64, i32)>,
    /// The cluster ID.
    pub cluster_id: u64,
}

impl Facts {
    /// Reads all data from the member at `authority`.
    pub async fn collect(authority: &str) -> anyhow::Result<Self> {
        let channel = Channel::connect(authority).await?;
        let method = |path| Method::new(authority, path);
        let everything = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let range: RangeResponse = channel.call(&method("/etcdserverpb.KV/Range")?, &everything).await?;
        let header = range.header.context("the response has no header")?;
        let hash_request = HashKvRequest { revision: header.revision };
        let hash: HashKvResponse =
            channel.call(&method("/etcdserverpb.Maintenance/HashKV")?, &hash_request).await?;
        let list: LeaseLeasesResponse =
            channel.call(&method("/etcdserverpb.Lease/LeaseLeases")?, &LeaseLeasesRequest {}).await?;
        let mut leases = Vec::new();
        for lease in &list.leases {
            let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let answer: LeaseTimeToLiveResponse =
                channel.call(&method("/etcdserverpb.Lease/LeaseTimeToLive")?, &request).await?;
            let mut keys: Vec<_> = answer.keys.iter().map(|key| key.to_vec()).collect();
            keys.sort();
            leases.push(LeaseFacts { id: answer.id, granted_ttl: answer.granted_ttl, keys });
        }
        leases.sort_by_key(|lease| lease.id);
        let members: MemberListResponse =
            channel.call(&method("/etcdserverpb.Cluster/MemberList")?, &MemberListRequest::default()).await?;
        let alarms: AlarmResponse =
            channel.call(&method("/etcdserverpb.Maintenance/Alarm")?, &AlarmRequest::default()).await?;
        Ok(Self {
            revision: header.revision,
            kvs: range.kvs,
            leases,
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            members: members
                .members
                .into_iter()
                .map(|member| (member.id, member.name, member.peer_ur_ls))
                .collect(),
            alarms: alarms.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect(),
            cluster_id: header.cluster_id,
        })
    }

    /// Fails with a description of the first difference.
    pub fn check_equal(&self, other: &Self) -> anyhow::Result<()> {
        let (before, after) = (self, other);
        ensure!(before.revision == after.revision, "revision {} became {}", before.revision, after.revision);
        for (left, right) in before.kvs.iter().zip(&after.kvs) {
            ensure!(left == right, "a key changed:\n{left:?}\n{right:?}");
        }
        ensure!(before.kvs.len() == after.kvs.len(), "{} keys became {}", before.kvs.len(), after.kvs.len());
        let points = (before.compact_revision, after.compact_revision);
        ensure!(points.0 == points.1, "compacted revision {} became {}", points.0, points.1);
        ensure!(before.hash == after.hash, "HashKV {} became {}", before.hash, after.hash);
        ensure!(before.leases == after.leases, "leases changed:\n{:?}\n{:?}", before.leases, after.leases);
        ensure!(
            before.members == after.members,
            "members changed: {:?} to {:?}",
            before.members,
            after.members
        );
        ensure!(before == after, "alarms or cluster id changed");
        Ok(())
    }
}
