//! Keeps this member's clients from revoking leases faster than the cluster's etcd members apply that.
//!
//! etcd fsyncs its database for each revocation. retcd does not, so its clients could put etcd members minutes behind.
//!
//! Only a few answered revocations may therefore be unapplied on the leader, if that runs etcd, or else on the fastest etcd
//! voter. Further responses wait, but never fail. As in etcd, followers that the quorum does not need delay no client of
//! another member.
//!
//! Expiry waits for no follower, which would release locks later than an etcd leader does. While a quorum needs etcd, it
//! takes as long as etcd would on the disk of this member's database. It exceeds etcd's 1,000 leases per second only if
//! every member, learners included, has just answered that it runs retcd.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use member::leases::expiry::Pace;
use membership::Member;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use types::MemberId;

use super::{before_deadline, read_on_any, runs_retcd};
use crate::node::Node;

/// How many answered revocations etcd may have left to apply.
const WINDOW: u64 = 4;
/// For how long the list of voters is used.
const LIST_VALID_FOR: Duration = Duration::from_secs(2);
/// For how long expiry relies on the answers that all members run retcd. It exceeds [`LIST_VALID_FOR`], so that new answers
/// arrive in time during a mass expiry.
const ONLY_RETCD_VALID_FOR: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct RevocationPace {
    wanted: Notify,
    /// The number of revocations by this member's clients.
    applied: AtomicU64,
    /// How many of them etcd has applied, or `None` if there is no etcd member to wait for.
    confirmed: watch::Sender<Option<u64>>,
    /// When the members were last asked, if all of them answered that they run retcd.
    only_retcd_at: Mutex<Option<Instant>>,
}

impl RevocationPace {
    /// Old answers do not count, because nobody asks while no lease is revoked, and etcd may have replaced a member since.
    fn is_only_retcd(&self) -> bool {
        self.only_retcd_at.lock().is_some_and(|asked_at| asked_at.elapsed() < ONLY_RETCD_VALID_FOR)
    }

    /// Counts a revocation that this member has applied. Returns what its response must wait for.
    pub(crate) fn delay(
        &self,
        limit: Duration,
        client_deadline: Option<std::time::Instant>,
    ) -> impl Future<Output = ()> + use<> {
        let earlier = self.applied.fetch_add(1, SeqCst);
        self.wanted.notify_one();

        let limit = client_deadline
            .map_or(limit, |deadline| before_deadline(limit, deadline, std::time::Instant::now()));
        let mut confirmed = self.confirmed.subscribe();
        async move {
            let is_confirmed = confirmed.wait_for(|count| count.is_none_or(|count| earlier < count + WINDOW));
            // The revocation has succeeded, however the wait ends.
            let _ = timeout(limit, is_confirmed).await;
        }
    }
}

/// Keeps [`expiry_pace`] up to date while leases expire.
pub(crate) fn note_expiry(node: &Node) {
    node.parts().revocation_pace.wanted.notify_one();
}

pub(crate) fn expiry_pace(node: &Node) -> Pace {
    let pace = &node.parts().revocation_pace;
    if pace.is_only_retcd() {
        return Pace::Retcd;
    }

    let needs_etcd = pace.confirmed.borrow().is_some();
    Pace::Etcd { database_fsync: if needs_etcd { node.backend().fsync_time() } else { Duration::ZERO } }
}

/// Finds out what etcd has applied. It does nothing while no lease is revoked through this member.
pub(crate) async fn run(node: Node) {
    let pace = &node.parts().revocation_pace;
    let mut voters = Voters::default();
    let mut valid_until = Instant::now();

    loop {
        pace.wanted.notified().await;
        if Instant::now() >= valid_until {
            let asked_at = Instant::now();
            voters = Voters::ask(&node).await;
            *pace.only_retcd_at.lock() = voters.is_only_retcd().then_some(asked_at);
            valid_until = Instant::now() + LIST_VALID_FOR;
        }

        let awaited = voters.awaited(node.progress().leader());
        if awaited.is_empty() {
            pace.confirmed.send_replace(None);
            continue;
        }

        let applied = pace.applied.load(SeqCst);
        pace.confirmed.send_modify(|count| *count = count.or(Some(applied)));
        read_on_any(&node, awaited).await;
        pace.confirmed.send_replace(Some(applied));
    }
}

#[derive(Default)]
struct Voters {
    total: usize,
    /// The number of retcd voters that answered, this member included.
    retcd: usize,
    /// The etcd voters that answered.
    etcd: Vec<Member>,
    /// Whether a learner runs etcd, or did not answer.
    may_have_etcd_learner: bool,
}

impl Voters {
    async fn ask(node: &Node) -> Self {
        let cluster = node.shared().cluster();
        let answers = join_all(cluster.members().map(|member| runs_retcd(node, member))).await;

        let mut voters = Self::default();
        for (member, answer) in cluster.members().zip(answers) {
            voters.add(member, answer);
        }
        voters
    }

    /// Counts a member's answer to whether it runs retcd.
    fn add(&mut self, member: &Member, answer: Option<bool>) {
        if member.is_learner {
            self.may_have_etcd_learner |= answer != Some(true);
            return;
        }

        self.total += 1;
        match answer {
            Some(true) => self.retcd += 1,
            Some(false) => self.etcd.push(member.clone()),
            None => {}
        }
    }

    /// Returns whether all voters and learners are known to run retcd.
    fn is_only_retcd(&self) -> bool {
        self.retcd == self.total && !self.may_have_etcd_learner
    }

    /// Returns the members of which one must keep up.
    fn awaited(&self, leader: MemberId) -> &[Member] {
        match self.etcd.iter().find(|voter| voter.id == leader) {
            Some(leader) => std::slice::from_ref(leader),
            None if types::quorum::is_reached(self.retcd, self.total) => &[],
            None => &self.etcd,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_sets_the_pace_if_it_leads_or_the_running_retcd_voters_are_no_quorum() {
        let awaited = |retcd, etcd: &[u64], leader| {
            let etcd = etcd.iter().map(|id| Member::new(MemberId(*id), Vec::new())).collect();
            let voters = Voters { total: 3, retcd, etcd, ..Voters::default() };
            voters.awaited(MemberId(leader)).iter().map(|member| member.id.0).collect::<Vec<_>>()
        };

        assert_eq!(awaited(1, &[2, 3], 3), [3]);
        assert_eq!(awaited(1, &[2, 3], 1), [2, 3]);
        assert_eq!(awaited(1, &[2], 1), [2], "the third voter is down");
        assert!(awaited(2, &[3], 1).is_empty());
    }

    #[test]
    fn a_voter_or_learner_that_may_run_etcd_keeps_etcds_rate_of_expiry() {
        for is_learner in [false, true] {
            for (answer, expected) in [(Some(true), true), (Some(false), false), (None, false)] {
                let mut other = Member::new(MemberId(2), Vec::new());
                other.is_learner = is_learner;

                let mut voters = Voters::default();
                voters.add(&Member::new(MemberId(1), Vec::new()), Some(true));
                voters.add(&other, answer);
                assert_eq!(voters.is_only_retcd(), expected, "{answer:?}");
                assert_eq!(voters.total, if is_learner { 1 } else { 2 });
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn old_answers_do_not_lift_etcds_rate_of_expiry() {
        let pace = RevocationPace::default();
        assert!(!pace.is_only_retcd());

        *pace.only_retcd_at.lock() = Some(Instant::now());
        tokio::time::advance(LIST_VALID_FOR).await;
        assert!(pace.is_only_retcd(), "the rate holds while the members are asked again");

        tokio::time::advance(ONLY_RETCD_VALID_FOR - LIST_VALID_FOR).await;
        assert!(!pace.is_only_retcd());
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_is_answered_before_the_deadline_of_its_client() {
        let pace = RevocationPace::default();
        pace.confirmed.send_replace(Some(0));
        pace.applied.store(WINDOW, SeqCst);
        let limit = Duration::from_secs(7);

        for (client_seconds, longest_seconds) in [(2, 1), (6, 3), (60, 7)] {
            let (begun, longest) = (Instant::now(), Duration::from_secs(longest_seconds));
            pace.delay(limit, Some(std::time::Instant::now() + Duration::from_secs(client_seconds))).await;
            assert!((longest / 2..longest + longest / 10).contains(&begun.elapsed()), "{client_seconds} s");
        }
    }
}
