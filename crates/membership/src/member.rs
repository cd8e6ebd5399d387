//! A cluster member and its JSON encodings.
//!
//! ```text
//! bucket, /members: {"id":N,"peerURLs":[…],"isLearner":true,"name":"…","clientURLs":[…]}
//! raftAttributes:   {"peerURLs":[…],"isLearner":true}
//! attributes:       {"name":"…","clientURLs":[…]}
//! ```
//!
//! Fields that are false or empty are omitted, except for `peerURLs`.
//!
//! **Source**: etcd `server/etcdserver/api/membership/member.go`.

use gotext::json_string;
use gotext::json_writer::{Object as ObjectWriter, array};
use types::MemberId;

use crate::json::{JsonError, Object};

/// The attributes that a member publishes after it has started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The member's name. It is empty until the member has published its attributes.
    pub name: String,
    /// The URLs at which clients reach the member.
    pub client_urls: Vec<String>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member ID, which is also its Raft node ID.
    pub id: MemberId,
    /// The URLs at which other members reach this member.
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which replicates the Raft log but does not vote.
    pub is_learner: bool,
    /// The attributes that the member has published.
    pub attributes: Attributes,
}

impl Attributes {
    /// Encodes the attributes as JSON.
    pub fn to_json(&self) -> String {
        self.write(ObjectWriter::new()).end()
    }

    /// Parses the attributes from JSON.
    pub fn from_json(json: &[u8]) -> Result<Self, JsonError> {
        Self::read(&Object::parse(json)?)
    }

    fn write(&self, writer: ObjectWriter) -> ObjectWriter {
        writer.text_if_any("name", &self.name).list("clientURLs", self.client_urls.iter().map(json_string))
    }

    fn read(object: &Object) -> Result<Self, JsonError> {
        let client_urls = object.strings("clientURLs")?.unwrap_or_default();
        Ok(Self { name: object.string("name")?, client_urls })
    }
}

impl Member {
    /// Creates a voting member that has not published its attributes yet.
    pub fn new(id: MemberId, peer_urls: Vec<String>) -> Self {
        Self { id, peer_urls, ..Self::default() }
    }

    /// Returns whether the member has ever started, judged by whether it has a name.
    pub fn is_started(&self) -> bool {
        !self.attributes.name.is_empty()
    }

    /// Encodes the member as JSON, as used in the `members` bucket, the `/members` endpoint and configuration changes.
    pub fn to_json(&self) -> String {
        let writer = ObjectWriter::new().raw("id", self.id.0);
        self.attributes.write(self.write_raft_attributes(writer)).end()
    }

    /// Parses a member from JSON.
    pub fn from_json(json: &[u8]) -> Result<Self, JsonError> {
        Self::read(&Object::parse(json)?)
    }

    pub(crate) fn read(object: &Object) -> Result<Self, JsonError> {
        let mut member = Self { id: MemberId(object.number("id")?), ..Self::default() };
        member.read_raft_attributes(object)?;
        member.attributes = Attributes::read(object)?;
        Ok(member)
    }

    pub(crate) fn raft_attributes_to_json(&self) -> String {
        self.write_raft_attributes(ObjectWriter::new()).end()
    }

    fn write_raft_attributes(&self, writer: ObjectWriter) -> ObjectWriter {
        writer
            .raw("peerURLs", array(self.peer_urls.iter().map(json_string)))
            .flag("isLearner", self.is_learner)
    }

    pub(crate) fn read_raft_attributes(&mut self, object: &Object) -> Result<(), JsonError> {
        self.peer_urls = object.strings("peerURLs")?.unwrap_or_default();
        self.is_learner = object.bool("isLearner")?;
        Ok(())
    }

    /// Converts to the message used in responses of the client API.
    pub fn to_proto(&self) -> proto::etcdserverpb::Member {
        proto::etcdserverpb::Member {
            id: self.id.0,
            name: self.attributes.name.clone(),
            peer_ur_ls: self.peer_urls.clone(),
            client_ur_ls: self.attributes.client_urls.clone(),
            is_learner: self.is_learner,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value in the `members` bucket of the fixture `clean-3.5.30`.
    const STORED: &str = r#"{"id":17402000849597972512,"peerURLs":["http://127.0.0.1:22380"],"name":"fx1","clientURLs":["http://127.0.0.1:22379"]}"#;

    #[test]
    fn the_recorded_member_is_read_and_written_back() {
        let member = Member::from_json(STORED.as_bytes()).unwrap();
        assert_eq!(member.id.to_string(), "f1805392ad554020");
        assert!(member.is_started() && !member.is_learner);
        assert_eq!(member.to_json(), STORED);
        assert_eq!(member.to_proto().client_ur_ls, ["http://127.0.0.1:22379"]);
    }

    #[test]
    fn learners_and_strange_names() {
        let mut member = Member::new(MemberId(7), vec!["http://a:1?x=1&y=<z>".to_owned()]);
        member.is_learner = true;
        let json = r#"{"id":7,"peerURLs":["http://a:1?x=1\u0026y=\u003cz\u003e"],"isLearner":true}"#;
        assert_eq!(member.to_json(), json);
        assert_eq!(Member::from_json(json.as_bytes()).unwrap(), member);
        assert_eq!(Attributes::default().to_json(), "{}");
    }
}
