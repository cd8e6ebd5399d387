//! Decides what a member does about damage to its own data.
//!
//! A member judges only itself. While it knows of damage, it asks its peers for their [`PeerHealth`] and calls
//! [`decide`] periodically:
//!
//! | Cause | The other sound voters are a quorum | They are not |
//! |---|---|---|
//! | A page fails its checksum | quarantined | degraded: only requests that need the page fail |
//! | Its hash differs from a quorum's | quarantined | quarantined, because it cannot tell which data are wrong |
//!
//! A quarantined member serves no data and transfers leadership, but keeps voting and replicating. If several members
//! quarantine themselves at once, the next round makes them degraded. That is safe, because they still verify each page.

use consensus::Injected;
use types::MemberId;

use crate::RuleBug;

/// Each successor gets several rounds, because a transfer can take an election timeout.
const ROUNDS_PER_SUCCESSOR: usize = 4;

/// What is wrong with a member's database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A page fails its checksum.
    Pages,
    /// The member's hash or revision differs from that of a quorum. Only an operator can tell which side is wanted.
    Hash {
        /// The members of that quorum.
        agreeing: Vec<MemberId>,
    },
}

impl Cause {
    /// Returns what is wrong with a database, if anything is. A wrong hash outranks damaged pages, because a repair would
    /// replace data that an operator may want.
    pub fn of(outvoted_by: Option<Vec<MemberId>>, has_damaged_pages: bool) -> Option<Self> {
        outvoted_by.map(|agreeing| Self::Hash { agreeing }).or(has_damaged_pages.then_some(Self::Pages))
    }
}

/// What a reachable peer says about its own data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHealth {
    /// It knows of no damage. Upstream etcd never does.
    Sound,
    Damaged,
}

/// How much of its data a member serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// All of it.
    #[default]
    Sound,
    /// All but the damaged pages.
    Degraded,
    /// None of it.
    Quarantined,
}

/// The result of [`decide`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    pub state: State,
    /// The voter to which this member transfers leadership if it is the leader.
    pub successor: Option<MemberId>,
}

/// Decides what a damaged member does. `peers` are the other members that answered. `round` counts the calls, so that a
/// failed leadership transfer is repeated with another voter.
pub fn decide(
    cause: &Cause,
    voters: &[MemberId],
    peers: &[(MemberId, PeerHealth)],
    round: usize,
) -> Decision {
    let is_sound = |voter: &&MemberId| peers.contains(&(**voter, PeerHealth::Sound));
    let sound: Vec<MemberId> = voters.iter().filter(is_sound).copied().collect();

    if *cause == Cause::Pages && sound.len() < types::quorum::size(voters.len()) {
        return Decision { state: State::Degraded, successor: None };
    }

    let successor = round.checked_rem(sound.len()).map(|turn| sound[turn]);
    Decision { state: State::Quarantined, successor }
}

/// Calls [`decide`] for each round of a damaged member, and offers leadership to the best successors first.
#[derive(Debug)]
pub struct Rounds {
    /// The number of consecutive rounds that asked for a transfer.
    transfers: usize,
    planted: Injected<RuleBug>,
}

impl Default for Rounds {
    fn default() -> Self {
        Self::new(Injected::NONE)
    }
}

impl Rounds {
    pub fn new(planted: Injected<RuleBug>) -> Self {
        Self { transfers: 0, planted }
    }

    /// `successors` is the result of [`crate::machine::Machine::successors`], so only a leader is told to transfer.
    pub fn decide(
        &mut self,
        cause: &Cause,
        mut voters: Vec<MemberId>,
        peers: &[(MemberId, PeerHealth)],
        successors: &[MemberId],
    ) -> Decision {
        voters.sort_by_key(|voter| successors.iter().take_while(|better| *better != voter).count());
        let Decision { state, successor } =
            decide(cause, &voters, peers, self.transfers / ROUNDS_PER_SUCCESSOR);

        let successor =
            successor.filter(|id| successors.contains(id) && !self.planted.is(RuleBug::LeadInQuarantine));
        self.transfers = if successor.is_some() { self.transfers + 1 } else { 0 };
        Decision { state, successor }
    }
}

/// Returns the voters that prove `own_hash` wrong: a quorum that has one other hash. All hashes must have been computed
/// at the same revision and compaction revision.
pub fn outvoted_by(own_hash: u32, voters: &[MemberId], hashes: &[(MemberId, u32)]) -> Option<Vec<MemberId>> {
    let holders_of = |hash: u32| -> Vec<MemberId> {
        voters.iter().filter(|voter| hashes.contains(&(**voter, hash))).copied().collect()
    };

    let others = hashes.iter().map(|(_, hash)| *hash).filter(|hash| *hash != own_hash);
    others.map(holders_of).find(|holders| holders.len() >= types::quorum::size(voters.len()))
}

#[cfg(test)]
mod tests {
    use super::PeerHealth::{Damaged, Sound};
    use super::*;

    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);
    const C: MemberId = MemberId(3);
    const LEARNER: MemberId = MemberId(4);

    #[test]
    fn a_damaged_page_quarantines_only_beside_a_sound_quorum() {
        let state = |voters: &[MemberId], peers: &[_]| decide(&Cause::Pages, voters, peers, 0).state;
        assert_eq!(state(&[A, B, C], &[(B, Sound), (C, Sound)]), State::Quarantined);
        assert_eq!(state(&[A, B, C], &[(B, Sound), (C, Damaged)]), State::Degraded);
        assert_eq!(state(&[A, B, C], &[(B, Sound), (LEARNER, Sound)]), State::Degraded);
        assert_eq!(state(&[A, B], &[(B, Sound)]), State::Degraded);
        assert_eq!(state(&[A], &[]), State::Degraded);
        assert_eq!(state(&[B], &[(B, Sound)]), State::Quarantined, "this member is a learner");
    }

    #[test]
    fn a_wrong_hash_quarantines_even_without_peers() {
        let decision = decide(&Cause::Hash { agreeing: vec![B, C] }, &[A, B, C], &[], 0);
        assert_eq!(decision, Decision { state: State::Quarantined, successor: None });
    }

    #[test]
    fn each_sound_voter_is_offered_leadership_in_turn() {
        let peers = [(B, Sound), (C, Sound), (LEARNER, Sound)];
        let successors = [0, 1, 2].map(|round| decide(&Cause::Pages, &[A, B, C], &peers, round).successor);
        assert_eq!(successors, [Some(B), Some(C), Some(B)]);
    }

    #[test]
    fn only_a_quorum_of_voters_with_one_hash_outvotes_a_member() {
        let outvoted = |hashes: &[_]| outvoted_by(7, &[A, B, C], hashes);
        assert_eq!(outvoted(&[(B, 8), (C, 8)]), Some(vec![B, C]));
        assert_eq!(outvoted(&[(B, 8), (C, 9)]), None, "three different hashes");
        assert_eq!(outvoted(&[(B, 7), (C, 7)]), None);
        assert_eq!(outvoted(&[(B, 8), (LEARNER, 8)]), None);
    }

    #[test]
    fn the_best_successor_is_tried_first_and_for_several_rounds() {
        let mut rounds = Rounds::default();
        let mut next = |successors: &[_]| {
            rounds.decide(&Cause::Pages, vec![A, B, C], &[(B, Sound), (C, Sound)], successors).successor
        };

        assert_eq!([(); 5].map(|()| next(&[C, B])), [C, C, C, C, B].map(Some));
        assert_eq!(next(&[]), None, "this member no longer leads");
        assert_eq!(next(&[C, B]), Some(C));
    }
}
