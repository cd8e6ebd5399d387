//! Membership changes, their encoding as Raft entries, and the errors that reject them when they are applied.
//!
//! | change | Raft type | context |
//! |---|---|---|
//! | add voter | 0 AddNode | member JSON (with the name only at bootstrap) |
//! | add learner | 3 AddLearnerNode | member JSON with `isLearner` |
//! | promote | 0 AddNode | `{"id":N,"peerURLs":null,"isPromote":true}` |
//! | update URLs | 2 UpdateNode | member JSON |
//! | remove | 1 RemoveNode | none |
//!
//! **Source**: etcd `server/etcdserver/api/membership/cluster.go`.

use bytes::Bytes;
use gotext::json_writer::Object as ObjectWriter;
use proto::raftpb;
use types::MemberId;

use crate::json::{JsonError, Object};
use crate::member::Member;

/// A change to the cluster's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfChange {
    /// Adds a voter or a learner, depending on [`Member::is_learner`].
    Add(Member),
    /// Promotes a learner to a voter.
    Promote(MemberId),
    /// Updates a member's peer URLs. Only `id` and `peer_urls` are used. Older etcd releases also store `is_learner`.
    UpdatePeerUrls(Member),
    /// Removes a member permanently.
    Remove(MemberId),
}

/// A configuration change entry cannot be interpreted.
#[derive(Debug, thiserror::Error)]
pub enum MalformedChange {
    /// The change type is unknown.
    #[error("configuration change for member {node}: unknown type {kind}")]
    Type {
        /// The member that the change applies to.
        node: MemberId,
        /// The type number in the entry.
        kind: i32,
    },
    /// The change's `context` field, which should describe the member, is not valid JSON of that form.
    #[error("configuration change for member {node}: its context field is not a valid JSON member record")]
    Context {
        /// The member that the change applies to.
        node: MemberId,
        /// The JSON error.
        #[source]
        source: JsonError,
    },
    /// The member ID in the change's `context` field differs from the change's node ID.
    #[error("configuration change for member {node}: its context field names a different member, {context}")]
    Ids {
        /// The member that the change applies to.
        node: MemberId,
        /// The member ID in the change's `context` field.
        context: MemberId,
    },
}

/// The reason why a change is invalid for the current membership. The messages are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The ID belongs to a removed member.
    #[error("membership: ID removed")]
    IdRemoved,
    /// The ID of the new member is already in use.
    #[error("membership: ID exists")]
    IdExists,
    /// No member has this ID.
    #[error("membership: ID not found")]
    IdNotFound,
    /// Another member already has one of the peer URLs.
    #[error("membership: peerURL exists")]
    PeerUrlExists,
    /// The member to promote is not a learner.
    #[error("membership: can only promote a learner member")]
    NotLearner,
    /// The change would exceed `--max-learners`.
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
}

impl ConfChange {
    /// Returns the ID of the member that the change applies to.
    pub fn member_id(&self) -> MemberId {
        match self {
            Self::Add(member) | Self::UpdatePeerUrls(member) => member.id,
            Self::Promote(id) | Self::Remove(id) => *id,
        }
    }

    /// Converts to a `raftpb.ConfChange`. All scalar fields are set, as etcd 3.5 and 3.6 do.
    pub fn encode(&self, request_id: u64) -> raftpb::ConfChange {
        use raftpb::ConfChangeType as Type;
        let (kind, context) = match self {
            Self::Add(member) if member.is_learner => {
                (Type::ConfChangeAddLearnerNode, Some(member.to_json()))
            }
            Self::Add(member) => (Type::ConfChangeAddNode, Some(member.to_json())),
            Self::Promote(id) => (Type::ConfChangeAddNode, Some(promote_context(*id))),
            Self::UpdatePeerUrls(member) => (Type::ConfChangeUpdateNode, Some(member.to_json())),
            Self::Remove(_) => (Type::ConfChangeRemoveNode, None),
        };
        raftpb::ConfChange {
            id: Some(request_id),
            r#type: Some(kind.into()),
            node_id: Some(self.member_id().0),
            context: context.map(Bytes::from),
        }
    }

    /// Converts from a `raftpb.ConfChange`.
    pub fn decode(change: &raftpb::ConfChange) -> Result<Self, MalformedChange> {
        use raftpb::ConfChangeType as Type;
        let node = MemberId(change.node_id.unwrap_or_default());
        let kind = change.r#type.unwrap_or_default();
        let known = Type::try_from(kind).map_err(|_| MalformedChange::Type { node, kind })?;
        if known == Type::ConfChangeRemoveNode {
            return Ok(Self::Remove(node));
        }
        let context = change.context.as_deref().unwrap_or_default();
        let (member, is_promote) =
            read_context(context).map_err(|source| MalformedChange::Context { node, source })?;
        if member.id != node {
            return Err(MalformedChange::Ids { node, context: member.id });
        }
        Ok(match known {
            Type::ConfChangeUpdateNode => Self::UpdatePeerUrls(member),
            _ if is_promote => Self::Promote(node),
            _ => Self::Add(member),
        })
    }
}

fn read_context(context: &[u8]) -> Result<(Member, bool), JsonError> {
    let object = Object::parse(context)?;
    Ok((Member::read(&object)?, object.bool("isPromote")?))
}

fn promote_context(id: MemberId) -> String {
    ObjectWriter::new().raw("id", id.0).raw("peerURLs", "null").raw("isPromote", true).end()
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    /// The data of entry 1 in the fixture `clean-3.5.30`, which bootstraps its only member.
    const BOOTSTRAP: &[u8] = b"\x08\x00\x10\x00\x18\xa0\x80\xd5\xea\xaa\xf2\x94\xc0\xf1\x01\"N{\"id\":17402000849597972512,\"peerURLs\":[\"http://127.0.0.1:22380\"],\"name\":\"fx1\"}";

    #[test]
    fn the_recorded_bootstrap_entry_is_read_and_written_back() {
        let change = ConfChange::decode(&raftpb::ConfChange::decode(BOOTSTRAP).unwrap()).unwrap();
        let ConfChange::Add(member) = &change else { panic!("{change:?}") };
        assert_eq!(
            (member.id.to_string().as_str(), member.attributes.name.as_str()),
            ("f1805392ad554020", "fx1")
        );
        assert_eq!(change.encode(0).encode_to_vec(), BOOTSTRAP);
    }

    #[test]
    fn every_kind_survives_the_raft_form() {
        let member = Member::new(MemberId(5), vec!["http://a:1".to_owned()]);
        let learner = Member { is_learner: true, ..member.clone() };
        let kinds = [
            (ConfChange::Add(member.clone()), 0, r#"{"id":5,"peerURLs":["http://a:1"]}"#),
            (ConfChange::Add(learner), 3, r#"{"id":5,"peerURLs":["http://a:1"],"isLearner":true}"#),
            (ConfChange::Promote(MemberId(5)), 0, r#"{"id":5,"peerURLs":null,"isPromote":true}"#),
            (ConfChange::UpdatePeerUrls(member), 2, r#"{"id":5,"peerURLs":["http://a:1"]}"#),
            (ConfChange::Remove(MemberId(5)), 1, ""),
        ];
        for (change, kind, context) in kinds {
            let raw = change.encode(9);
            assert_eq!((raw.id, raw.r#type, raw.node_id), (Some(9), Some(kind), Some(5)));
            assert_eq!(raw.context.as_deref().unwrap_or_default(), context.as_bytes());
            assert_eq!(ConfChange::decode(&raw).unwrap(), change);
        }
    }

    #[test]
    fn junk_is_refused() {
        let raw = |kind, context: &'static str| raftpb::ConfChange {
            id: None,
            r#type: Some(kind),
            node_id: Some(5),
            context: Some(context.into()),
        };
        assert!(matches!(ConfChange::decode(&raw(9, "{}")), Err(MalformedChange::Type { .. })));
        assert!(matches!(ConfChange::decode(&raw(0, "{")), Err(MalformedChange::Context { .. })));
        assert!(matches!(ConfChange::decode(&raw(0, r#"{"id":6}"#)), Err(MalformedChange::Ids { .. })));
    }
}
