//! Chooses the cluster of a new client: the one to which most endpoints lead, or in a tie the one that is listed first.
//!
//! The endpoint that answers first may be the reused address of a removed member, so it must not decide alone.

use std::time::Duration;

use tokio::time::timeout;

use super::{Pool, Slot};

/// How long a client with a connection waits for the endpoints that have neither answered nor failed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl Pool {
    /// Chooses the cluster. Call it before the first request, when one connection is open.
    pub async fn choose_cluster(&self) {
        let mut changed = self.changed.clone();
        let answers = async {
            while !self.has_enough_answers() {
                changed.changed().await.expect("the pool holds the sender");
            }
        };
        // After the timeout, the endpoints that have answered decide.
        let _ = timeout(ANSWER_TIMEOUT, answers).await;

        if let Some((cluster_id, _)) = self.most_frequent_cluster() {
            self.own_cluster.choose(cluster_id);
        }
    }

    fn has_enough_answers(&self) -> bool {
        let has_majority = self.most_frequent_cluster().is_some_and(|(_, count)| count >= self.quorum());
        has_majority || self.slots().iter().all(|slot| slot.was_tried())
    }

    /// Returns a cluster ID, and the number of open connections that have it.
    fn most_frequent_cluster(&self) -> Option<(u64, usize)> {
        let ids = self.told_cluster_ids();
        let with_count = |id: &u64| (*id, ids.iter().filter(|other| *other == id).count());
        // `max_by_key` returns the last of equal elements.
        ids.iter().rev().map(with_count).max_by_key(|(_, count)| *count)
    }
}

impl Slot {
    fn was_tried(&self) -> bool {
        let state = self.state();
        state.connection.is_some() || state.last_failure.is_some()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::fake::{self, say};

    /// Each endpoint tells a cluster ID after a number of milliseconds. Returns the ID that calls then use, and how many
    /// milliseconds the choice took.
    async fn choice(answers: &[(u64, u64)]) -> (u64, u128) {
        let client = fake::client(answers.len(), |_| say(&())).await;
        let pool = &client.shared.pool;
        let slots = pool.slots().clone();
        for (slot, &(cluster_id, millis)) in slots.into_iter().zip(answers) {
            let mut connection = slot.state().connection.take().unwrap();
            connection.cluster_id = cluster_id;
            let shared = client.shared.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(millis)).await;
                shared.pool.own_cluster.note_connection(cluster_id);
                slot.state().connection = Some(connection);
                shared.pool.changing.send_replace(());
            });
        }

        let start = Instant::now();
        client.log_in_within(Duration::from_secs(6)).await.unwrap();
        (pool.ready().await.cluster_id, start.elapsed().as_millis())
    }

    /// A program that started with one outdated endpoint among three sent all its writes to the other cluster.
    #[tokio::test(start_paused = true)]
    async fn the_endpoint_that_answers_first_does_not_decide() {
        assert_eq!(choice(&[(2, 0), (1, 10), (1, 20)]).await, (1, 20));
        assert_eq!(choice(&[(1, 30), (2, 0)]).await, (1, 30));
        assert_eq!(choice(&[(1, 10), (1, 60_000), (2, 0)]).await, (1, 1000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_majority_does_not_wait_for_an_endpoint_that_hangs() {
        assert_eq!(choice(&[(1, 60_000), (1, 0), (1, 10)]).await, (1, 10));
    }
}
