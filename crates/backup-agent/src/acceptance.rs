//! Reports an error while the cluster writes to an unaccepted timeline. That is a timeline which does not continue the
//! older data in the archive, and which no user has confirmed with `etcdutl backup accept`.

use std::convert::Infallible;
use std::time::Duration;

use backup::store::{Store, StoreError};
use backup::timeline::{self, Timelines};

use crate::status::{Operation, Reporter};

/// The interval between two checks whether the timeline has been accepted.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The number of polls between two complete checks of all timelines. A poll only asks whether the timeline has been
/// accepted. A complete check lists objects, which is more expensive, but it also notices when the older timelines were
/// deleted. Acceptance is then no longer needed.
const POLLS_PER_CHECK: usize = 60;

/// Checks the timeline and updates the status. Returns true if it, or a newer timeline, still needs to be accepted.
pub async fn check(store: &Store, timeline: u64, reporter: &Reporter) -> Result<bool, StoreError> {
    let timelines = Timelines::load(store).await?;
    // If this member's timeline needs no acceptance, look for a newer timeline that does. Such a timeline blocks
    // restores even while this member keeps writing to the older timeline.
    let newer = timelines.unaccepted().filter(|newer| newer.line > timeline);
    let Some(unaccepted) = timelines.check(timeline).or(newer) else {
        reporter.clear_error(Operation::Timeline);
        return Ok(false);
    };

    reporter.report_error(Operation::Timeline, &unaccepted.to_string());
    Ok(true)
}

/// Polls the archive until `timeline` no longer needs to be accepted, and then clears the reported error. Never
/// returns. Failures of the object storage are ignored here, because the upload loop reports them.
pub async fn watch(store: &Store, timeline: u64, mut is_unaccepted: bool, reporter: &Reporter) -> Infallible {
    while is_unaccepted {
        for _ in 0..POLLS_PER_CHECK {
            tokio::time::sleep(POLL_INTERVAL).await;
            if timeline::is_accepted(store, timeline).await.unwrap_or(false) {
                break;
            }
        }
        is_unaccepted = check(store, timeline, reporter).await.unwrap_or(true);
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::reporter;
    use backup::Moment;
    use backup::layout::Name;

    #[tokio::test]
    async fn a_member_on_an_old_timeline_reports_a_newer_unaccepted_one() {
        let store = Store::in_memory();
        let (reporter, _) = reporter();
        for full in ["full/20261220T072503.123Z-r5-i9-l1.db.zst", "full/20261220T082503.123Z-r1-i4-l2.db.zst"]
        {
            store.put(&Name::parse(full).unwrap(), "x".into()).await.unwrap();
        }
        assert!(check(&store, 1, &reporter).await.unwrap());
        assert!(reporter.status().errors[0].starts_with("timeline 2 is not accepted"));
        timeline::accept(&store, 2, Moment(1)).await.unwrap();
        assert!(!check(&store, 1, &reporter).await.unwrap() && reporter.status().errors.is_empty());
    }
}
