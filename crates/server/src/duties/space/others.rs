//! Of which make the other members are.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use types::MemberId;

use crate::node::Node;

/// A member that has not said for so long who it is does not count: it may be gone for good, and the others would refuse
/// writes until somebody disarms the alarm.
const SILENCE: Duration = Duration::from_secs(5 * 60);
/// How long another member may take to say who it is.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// How often they are asked while not all are known to be like us.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// What is known of the other members.
#[derive(Default)]
pub(super) struct Others {
    known: BTreeMap<MemberId, Other>,
    asked_at: Option<Duration>,
}

/// What a member said last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Other {
    /// That it is no member of etcd. One that is down now still counts.
    LikeUs,
    /// Official members do not tell their applied index.
    OfEtcd,
    /// Nothing, since this time.
    Silent(Duration),
}

impl Others {
    pub(super) fn are_like(&self, node: &Node, now: Duration) -> bool {
        let cluster = node.shared().cluster();
        cluster.members().all(|member| member.id == node.id() || self.is_like_us(member.id, now))
    }

    pub(super) fn is_of_etcd(&self, id: MemberId) -> bool {
        self.known.get(&id) == Some(&Other::OfEtcd)
    }

    fn is_like_us(&self, id: MemberId, now: Duration) -> bool {
        match self.known.get(&id) {
            Some(Other::LikeUs) => true,
            Some(Other::Silent(since)) => now >= *since + SILENCE,
            Some(Other::OfEtcd) | None => false,
        }
    }

    /// Takes note of an answer: whether it named an applied index, or `None` if there was none.
    fn hear(&mut self, id: MemberId, answer: Option<bool>, now: Duration) {
        match answer {
            Some(true) => _ = self.known.insert(id, Other::LikeUs),
            Some(false) => _ = self.known.insert(id, Other::OfEtcd),
            None => _ = self.known.entry(id).or_insert(Other::Silent(now)),
        }
    }

    /// Asks all if something depends on it, now and then if one is not known.
    pub(super) async fn get_to_know(&mut self, node: &Node, now: Duration, is_due: bool) {
        let is_time = self.asked_at.is_none_or(|at| at + ASK_EVERY <= now);
        if !is_due && (!is_time || self.are_like(node, now)) {
            return;
        }
        self.asked_at = Some(now);
        let cluster = node.shared().cluster();
        let client = node.parts().client.quiet();
        let others = cluster.members().filter(|member| member.id != node.id());
        let answers = others.filter_map(|member| {
            let (client, url) = (&client, member.peer_urls.first()?);
            Some(async move { (member.id, client.applied_index(url, ANSWER_LIMIT).await) })
        });
        for (id, answer) in join_all(answers).await {
            let answer = answer.ok().map(|index| index.is_some());
            // Who is connected is not gone: it may be far away, or have another URL that works.
            if answer.is_none() && node.parts().transport.active_since(id).is_some() {
                self.known.retain(|known, other| *known != id || !matches!(other, Other::Silent(_)));
                continue;
            }
            self.hear(id, answer, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    #[test]
    fn who_is_gone_for_good_is_not_waited_for() {
        let (mut others, [etcd, gone, ours]) = (Others::default(), [1, 2, 3].map(MemberId));
        assert!(!others.is_like_us(gone, second(0)), "nobody has asked it");
        for (id, answer) in [(etcd, Some(false)), (gone, None), (ours, Some(true))] {
            others.hear(id, answer, second(10));
        }
        for now in [20, 400] {
            // All are down.
            for id in [etcd, gone, ours] {
                others.hear(id, None, second(now));
            }
            let are_like = [etcd, gone, ours].map(|id| others.is_like_us(id, second(now)));
            assert_eq!(are_like, [false, now == 400, true], "after {now} seconds");
        }
        others.hear(gone, Some(false), second(500));
        assert!(!others.is_like_us(gone, second(1000)), "it has come, and is one of etcd");
    }
}
