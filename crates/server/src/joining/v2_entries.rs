//! Builds the Raft entries that publish a member's name and client URLs, and that set the cluster version, as v2
//! requests, as etcd 3.5 does.
//!
//! An etcd 3.4 member that starts late in a new cluster can get the whole Raft log from an etcd 3.5 leader, and
//! panics on the v3 form of these entries. etcd 3.7 panics on the v2 form. So retcd uses the v2 form only if two
//! conditions hold. First, the cluster may contain a 3.4 member. Second, some member runs or emulates etcd 3.5 or
//! older, so v2 entries are to be expected in this cluster anyway.
//!
//! etcd 3.7.1 panics on the v2 entries that etcd 3.5 leaves in the WAL. etcd 3.7.4 skips those that hold member
//! attributes or the cluster version. retcd reads all of them.
//!
//! **Source**: etcd 3.5 `server/etcdserver/server.go`: `publish` and `updateClusterVersionV2`.

use membership::Attributes;
use peer::MIN_CLUSTER;
use proto::etcdserverpb::legacy::Request;
use types::{MemberId, Version};

use crate::old_peers::UNDECIDED;

/// Whether this member must propose its attributes and the cluster version as v2 requests, which etcd 3.4 can apply.
/// `servers` has the version of every member, including this one, or `None` where it is unknown.
pub fn is_needed(cluster: Option<Version>, servers: &[(MemberId, Option<Version>)]) -> bool {
    let cluster = cluster.unwrap_or(UNDECIDED);
    let versions = || servers.iter().map(|(_, version)| version.map(Version::without_patch));
    let may_have_old_member = versions().any(|version| version.is_none_or(|version| version < MIN_CLUSTER));
    let has_v2_writer = cluster > UNDECIDED || versions().flatten().any(|version| version <= MIN_CLUSTER);
    cluster < MIN_CLUSTER && may_have_old_member && has_v2_writer
}

/// The v2 form of [`membership::publication`].
pub fn publication(member: MemberId, attributes: &Attributes) -> Request {
    put(format!("/0/members/{member}/attributes"), attributes.to_json())
}

/// The v2 form of [`membership::version_change`].
pub fn version_change(version: Version) -> Request {
    put("/0/version".to_owned(), version.to_string())
}

fn put(path: String, value: String) -> Request {
    Request { method: Some("PUT".to_owned()), path: Some(path), val: Some(value), ..Request::default() }
}

#[cfg(test)]
mod tests {
    use datadir::stored::is_from_upstream;
    use prost::Message;

    use super::*;

    /// `?` stands for an unknown version.
    fn needed(cluster: &str, servers: &[&str]) -> bool {
        let servers: Vec<_> = servers.iter().map(|server| (MemberId(1), server.parse().ok())).collect();
        is_needed(cluster.parse().ok(), &servers)
    }

    #[test]
    fn the_v2_form_is_used_only_while_etcd_3_4_may_read_it() {
        assert!(needed("?", &["3.5.30", "3.5.30", "?"]));
        assert!(needed("3.0.0", &["3.7.1", "3.5.30", "?"]));
        assert!(needed("3.4.0", &["3.5.30", "3.5.30", "3.4.23"]));
        assert!(needed("3.4.0", &["3.7.1", "?", "?"]));
        assert!(!needed("3.4.0", &["3.5.30", "3.5.30", "3.5.30"]), "the last 3.4 member was replaced");
        assert!(!needed("3.5.0", &["3.5.30", "3.5.30", "?"]), "3.4 does not start in this cluster");
        assert!(!needed("3.0.0", &["3.7.1", "3.7.1", "?"]), "the missing member may be etcd 3.7");
    }

    #[test]
    fn both_forms_decode_to_the_same_request() {
        let attributes = Attributes { name: "m\"1".to_owned(), client_urls: vec!["http://a:1".to_owned()] };
        let (member, version) = (MemberId(0xab), Version::new(3, 4, 0));
        for (v2, v3) in [
            (publication(member, &attributes), membership::publication(member, attributes.clone())),
            (version_change(version), membership::version_change(version)),
        ] {
            assert!(!is_from_upstream(&v2.encode_to_vec()) && !is_from_upstream(&v3.encode_to_vec()));
            assert_eq!(membership::decode_outline(&v2.encode_to_vec().into()).unwrap(), Some(v3));
            assert!(is_from_upstream(&Request { dir: Some(false), ..v2 }.encode_to_vec()));
        }
    }
}
