//! The calls of the Cluster service, which list and change the members.

use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Lists the members, using a linearizable read.
    pub async fn member_list(&self) -> Result<pb::MemberListResponse, Error> {
        self.call(pb::MemberListRequest { linearizable: true }).await
    }

    /// Adds a voting member. It counts towards the quorum before it has started, so prefer adding a learner.
    pub async fn member_add(
        &self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<pb::MemberAddResponse, Error> {
        self.call(pb::MemberAddRequest { peer_ur_ls: strings(peer_urls), is_learner: false }).await
    }

    /// Adds a learner, which receives the data but does not vote.
    pub async fn member_add_learner(
        &self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<pb::MemberAddResponse, Error> {
        self.call(pb::MemberAddRequest { peer_ur_ls: strings(peer_urls), is_learner: true }).await
    }

    /// Makes a learner a voting member. This fails until the learner has caught up with the leader.
    pub async fn member_promote(&self, id: u64) -> Result<pb::MemberPromoteResponse, Error> {
        self.call(pb::MemberPromoteRequest { id }).await
    }

    /// Replaces a member's peer URLs.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<pb::MemberUpdateResponse, Error> {
        self.call(pb::MemberUpdateRequest { id, peer_ur_ls: strings(peer_urls) }).await
    }

    /// Removes a member permanently.
    pub async fn member_remove(&self, id: u64) -> Result<pb::MemberRemoveResponse, Error> {
        self.call(pb::MemberRemoveRequest { id }).await
    }
}

fn strings(urls: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    urls.into_iter().map(Into::into).collect()
}
