//! Operations that involve other members: membership changes and leadership transfer.
//!
//! **Source**: etcd `server/etcdserver/{server,v3_server}.go`.

use std::time::Duration;

use api::error::Error;
use futures_util::future::join_all;
use member::Proposal;
use membership::{ConfChange, Link, ReconfigError};
use peer::PromoteError;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::MemberId;

use super::{Node, damage, lanes};
use crate::config::url::Url;
use crate::driver::Input;
use crate::log;
use crate::observe::changes;

/// The interval for polling state that another member or thread changes.
const POLL: Duration = Duration::from_millis(50);
/// The percentage of the leader's Raft log that a learner must have before it can be promoted.
const READY_PERCENT: u64 = 90;

impl Node {
    /// Proposes a membership change and waits until this member has applied it.
    ///
    /// # Errors
    /// The change would endanger the quorum, is invalid, or got no answer.
    pub async fn change_members(&self, change: ConfChange) -> Result<(), Error> {
        self.check_disk()?;
        self.check_quorum(&change)?;
        self.check_applicable(&change)?;
        self.check_snapshot_source(&change).await?;

        let id = lanes::next_id();
        let encoded = change.encode(id.0);
        let payload = encoded.encode_to_vec().into();
        let deadline = std::time::Instant::now() + self.request_timeout();
        let proposal = Proposal { id, payload, deadline };
        let answer = self.submit(id, Input::ProposeConfChange(proposal)).await?;

        // etcd logs this for a rejected change too.
        log::info!("applied a configuration change through raft", "local-member-id" => self.id(),
            "raft-conf-change" => encoded.r#type().as_str_name(), "raft-conf-change-node-id" => change.member_id());
        answer.result.map_err(Error::from)?;
        Ok(())
    }

    /// Refuses a change that would stop the members that apply it, whatever `--strict-reconfig-check` says.
    fn check_applicable(&self, change: &ConfChange) -> Result<(), Error> {
        match change {
            // Every etcd member panics if Go cannot parse a peer URL.
            ConfChange::Add(member) | ConfChange::UpdatePeerUrls(member)
                if member.peer_urls.iter().any(|url| Url::parse_address(url).is_err()) =>
            {
                Err(Error::MemberBadUrls)
            }
            ConfChange::Remove(id) if self.shared().cluster().voters().all(|voter| voter.id == *id) => {
                Err(Error::MemberNotEnoughStarted)
            }
            _ => Ok(()),
        }
    }

    /// Refuses a voter that would count towards the quorum, but could never receive a snapshot.
    async fn check_snapshot_source(&self, change: &ConfChange) -> Result<(), Error> {
        let adds_voter = matches!(change, ConfChange::Add(member) if !member.is_learner);
        if !adds_voter || damage::has_sound_voter(self).await {
            return Ok(());
        }

        let text = "etcdserver: the database is damaged and no other voter can send a snapshot, so adding a voter \
                    could lose the quorum; repair, restore or salvage this member first";
        log::warn!("rejecting a membership change that would endanger the quorum",
            "local-member-id" => self.id(), "requested-member" => change.member_id(), "error" => text);
        Err(Error::Other(text.to_owned()))
    }

    /// Implements `--strict-reconfig-check`.
    fn check_quorum(&self, change: &ConfChange) -> Result<(), Error> {
        if !self.parts().strict_reconfig_check {
            return Ok(());
        }
        let (own, transport) = (self.id(), &self.parts().transport);
        let link = |id: MemberId| if id == own { Link::Lasting } else { transport.link(id) };
        let cluster = self.shared().cluster();
        let verdict = match change {
            ConfChange::Add(member) => cluster.may_add(member.is_learner, link),
            ConfChange::Remove(id) => cluster.may_remove(*id, link),
            ConfChange::Promote(_) => cluster.may_promote(),
            ConfChange::UpdatePeerUrls(_) => Ok(()),
        };
        verdict.map_err(|error| {
            changes::log_rejected_conf_change(change, &error, own, &cluster, link);
            match error {
                ReconfigError::NotEnoughStarted => Error::MemberNotEnoughStarted,
                ReconfigError::Unhealthy => Error::Unhealthy,
            }
        })
    }

    /// Promotes a learner, forwarding the request to the leader if necessary.
    ///
    /// # Errors
    /// The leader refused, or no leader answered in time.
    pub async fn promote(&self, id: MemberId, token: Option<&str>) -> Result<(), Error> {
        let deadline = Instant::now() + self.request_timeout();
        // If an attempt gets no answer, the leader may have promoted the learner anyway. The next attempt then fails
        // with "not a learner", which must be treated as success.
        let mut is_asked_again = false;
        loop {
            match self.promote_as_leader(id).await {
                Err(Error::NotLeader) => {}
                Err(Error::MemberNotLearner) if is_asked_again => return Ok(()),
                decided => return decided,
            }
            let urls = self.leader_urls();
            let left = deadline.saturating_duration_since(Instant::now());
            let asked = self.parts().client.promote(&urls, id, token, left).await;
            match asked {
                Ok(_) => return self.see_promoted(id, deadline).await,
                Err(PromoteError::NotLearner) if is_asked_again => {
                    return self.see_promoted(id, deadline).await;
                }
                Err(PromoteError::NotFound) => return Err(Error::MemberNotFound),
                Err(PromoteError::NotLearner) => return Err(Error::MemberNotLearner),
                Err(PromoteError::NotReady) => return Err(Error::LearnerNotReady),
                Err(PromoteError::Timeout | PromoteError::Other(_)) if Instant::now() < deadline => {
                    is_asked_again |= !urls.is_empty();
                    tokio::time::sleep(POLL).await;
                }
                Err(_) => return Err(Error::Timeout),
            }
        }
    }

    /// Waits until this member has applied the promotion, because the response includes the member list.
    async fn see_promoted(&self, id: MemberId, deadline: Instant) -> Result<(), Error> {
        while self.shared().cluster().member(id).is_some_and(|member| member.is_learner) {
            if Instant::now() >= deadline {
                return Err(Error::Timeout);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Promotes a learner if this member is the leader.
    ///
    /// # Errors
    /// This member is not the leader, or the learner cannot be promoted.
    pub(crate) async fn promote_as_leader(&self, id: MemberId) -> Result<(), Error> {
        let promoted = self.try_to_promote(id).await;
        match &promoted {
            Ok(()) => self.metrics().learner_promote_successes.inc(),
            Err(Error::NotLeader) => {}
            Err(error) => self.metrics().learner_promote_failures.with([&error.to_string()]).inc(),
        }
        promoted
    }

    async fn try_to_promote(&self, id: MemberId) -> Result<(), Error> {
        // A follower may have confirmed the learner's addition before this member has applied it.
        if self.progress().is_leader() {
            self.wait_applied(self.progress().commit()).await?;
        }

        let status = self.raft_status().await?;
        if status.soft_state.leader != self.id().0 {
            return Err(Error::NotLeader);
        }
        let matched =
            |id: MemberId| status.progress.iter().find(|peer| peer.id == id.0).map(|peer| peer.matched);
        let learner = matched(id).ok_or(Error::MemberNotFound)?;
        let own = matched(self.id()).unwrap_or(status.commit);
        if u128::from(learner) * 100 < u128::from(own) * u128::from(READY_PERCENT) {
            log::error!("rejecting promote learner: learner is not ready",
                "learner-id" => id, "learner-match" => learner, "leader-match" => own);
            return Err(Error::LearnerNotReady);
        }

        self.check_learner_everywhere(id).await?;
        self.change_members(ConfChange::Promote(id)).await
    }

    /// Refuses a promotion that only some members would apply. Older etcd releases list a learner as a voter once its peer
    /// URLs were updated through an etcd member.
    async fn check_learner_everywhere(&self, id: MemberId) -> Result<(), Error> {
        let cluster = self.shared().cluster();
        if !cluster.member(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }

        let client = self.parts().client.quiet();
        let others = cluster.members().filter(|member| member.id != self.id());
        let answers = join_all(
            others.map(|member| client.cluster(&member.peer_urls, self.parts().api.election_timeout)),
        )
        .await;
        let mut listed = answers
            .iter()
            .flatten()
            .filter(|answer| answer.id == cluster.id())
            .flat_map(|answer| &answer.members);
        if !listed.any(|member| member.id == id && !member.is_learner) {
            return Ok(());
        }

        log::warn!(
            "rejecting a promotion, because another member lists the learner as a voter; if etcdctl member list on this member \
             still shows a learner, remove it and add it again",
            "learner-id" => id);
        Err(Error::MemberNotLearner)
    }

    /// Fetches the Raft status from the Raft thread.
    async fn raft_status(&self) -> Result<consensus::Status, Error> {
        let (answer, answered) = oneshot::channel();
        self.parts().common.to_raft.send(Input::Status(answer)).map_err(|_| Error::Stopped)?;
        answered.await.map_err(|_| Error::Stopped)
    }

    /// Returns the leader's peer URLs. The list is empty if there is no leader or this member is the leader.
    fn leader_urls(&self) -> Vec<String> {
        self.peer_urls(self.progress().leader())
    }

    /// Returns the peer URLs of another member. A new leader knows its ID a moment before it counts itself as the leader.
    pub(super) fn peer_urls(&self, id: MemberId) -> Vec<String> {
        let cluster = self.shared().cluster();
        cluster
            .member(id)
            .filter(|_| id != self.id())
            .map(|member| member.peer_urls.clone())
            .unwrap_or_default()
    }

    /// Transfers leadership to `to` and waits until the transfer is complete.
    ///
    /// # Errors
    /// The transfer timed out.
    pub(crate) async fn transfer_leadership_to(&self, to: MemberId) -> Result<(), Error> {
        log::info!("leadership transfer starting", "local-member-id" => self.id(),
            "current-leader-member-id" => self.progress().leader(), "transferee-member-id" => to);
        self.parts().common.to_raft.send(Input::TransferLeader(to)).map_err(|_| Error::Stopped)?;
        let deadline = Instant::now() + self.request_timeout();
        while self.progress().leader() != to {
            if Instant::now() >= deadline {
                let text = "etcdserver: request timed out, leader transfer took too long";
                return Err(Error::Other(text.to_owned()));
            }
            tokio::time::sleep(POLL).await;
        }
        log::info!("leadership transfer finished", "local-member-id" => self.id(),
            "old-leader-member-id" => self.id(), "new-leader-member-id" => to);
        Ok(())
    }

    /// Before a shutdown, transfers leadership to the best successor that is connected. This saves the cluster an
    /// election timeout.
    pub(crate) async fn transfer_leadership_before_stop(&self) {
        let fields = [
            ("local-member-id", self.id().into()),
            ("current-leader-member-id", self.progress().leader().into()),
        ];
        if !self.progress().is_leader() {
            return log::info("skipped leadership transfer; local server is not leader", &fields);
        }
        if self.shared().cluster().voters().all(|voter| voter.id == self.id()) {
            return log::info("skipped leadership transfer for single voting member cluster", &fields);
        }
        let transport = &self.parts().transport;
        let successors = self.successors().await;
        let Some(transferee) = successors.into_iter().find(|id| transport.active_since(*id).is_some()) else {
            return log::warn(
                "leadership transfer failed",
                &[("error", Error::Unhealthy.to_string().into())],
            );
        };
        // Stop waiting for the transfer if the target member disconnects. That happens when all members are stopped
        // at once, and the transfer could then never finish.
        let transferee_is_gone = async {
            while transport.active_since(transferee).is_some() {
                tokio::time::sleep(POLL).await;
            }
            Err(Error::Unhealthy)
        };
        let transferred = tokio::select! {
            transferred = self.transfer_leadership_to(transferee) => transferred,
            gone = transferee_is_gone => gone,
        };
        if let Err(error) = transferred {
            log::warn!("leadership transfer failed", "local-member-id" => self.id(), "error" => error.to_string());
            return;
        }

        // A follower may have forwarded a write just before it learned of the new leader. This member passes it on. A
        // round trip takes less than a tenth of the election timeout.
        tokio::time::sleep(self.parts().api.election_timeout / 10).await;
    }

    /// Returns the other voters, with the best next leader first. A new leader needs two ticks to learn about them.
    async fn successors(&self) -> Vec<MemberId> {
        let deadline = Instant::now() + self.parts().api.election_timeout;
        loop {
            let successors = self.progress().successors();
            if !successors.is_empty() || Instant::now() >= deadline {
                return successors;
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
