//! The responses to `Backup.Read` that need no private key: the revision at a given time, and the raw archived objects.

use backup::chunk::Chunks;
use backup::layout::Name;
use backup::store::Store;
use backup::{Moment, Plan, Target};
use futures_util::StreamExt as _;
use proto::retcdpb::BackupReadResponse;

use crate::request_error::RequestError;
use crate::rpc::Pages;

const PAGE_BYTES: usize = 512 << 10;

/// A group of changes that were applied between the times `first` and `last`, and the revision after them if it was
/// recorded.
#[derive(Clone, Copy)]
struct Span {
    first: Moment,
    last: Moment,
    revision: Option<i64>,
}

/// Returns lower and upper bounds for the revision that the cluster had at `time`, which is the target of `plan`.
///
/// The bounds come from object names and chunk headers, which are not encrypted and state the revision after each
/// upload. `sampled` is the revision that this member had applied at `time`. It is used only if it lies within the
/// bounds, because this member may have lagged behind the cluster. Both bounds are 0 if the times are out of order.
pub async fn revisions_at(
    store: &Store,
    plan: &Plan,
    time: Moment,
    sampled: Option<i64>,
) -> Result<(i64, i64), RequestError> {
    let mut spans = Vec::new();
    if let Some((last, earlier)) = plan.logs.split_last() {
        let named = earlier.iter().map(|log| log.name);
        spans.extend(named.map(|name| Span { first: name.time, last: name.time, revision: name.revision }));
        let name = Name::Log(last.name);
        for chunk in Chunks::new(store.get(&name).await?) {
            let header = chunk.map_err(|source| RequestError::Chunk { object: name.clone(), source })?.header;
            if header.last.index > plan.full.name.index {
                spans.push(Span {
                    first: header.provenance.earliest(header.first_time),
                    last: header.last_time,
                    revision: header.revision,
                });
            }
        }
    }

    // Only a replay can tell which of two times is wrong.
    if !spans.is_sorted_by_key(|span| span.last) {
        return Ok((0, 0));
    }

    let (earliest, latest) = bounds(plan.full.name.revision, &spans, time);
    match sampled {
        Some(sampled) if (earliest..=latest).contains(&sampled) => Ok((sampled, sampled)),
        Some(_) | None => Ok((earliest, latest)),
    }
}

/// Returns the bounds of the revision at `time`. `start` is the revision before the first span.
fn bounds(start: i64, spans: &[Span], time: Moment) -> (i64, i64) {
    let ended_spans = spans.iter().take_while(|span| span.last <= time).count();
    let (before, after) = spans.split_at(ended_spans);
    let earliest = before.iter().rev().find_map(|span| span.revision).unwrap_or(start);

    // The revision is exact if `time` lies between two spans, and the earlier one has recorded its revision.
    let is_recorded = before.last().is_none_or(|span| span.revision.is_some());
    let is_between_spans = after.first().is_none_or(|span| span.first > time);
    if is_recorded && is_between_spans {
        return (earliest, earliest);
    }

    // Without a later recorded revision, there is no upper bound.
    let latest = after.iter().find_map(|span| span.revision).unwrap_or(i64::MAX);
    (earliest, latest)
}

/// Sends the objects of a plan to the client. Log objects are sent first, because archive maintenance may merge and
/// delete them in the meantime.
pub async fn send_objects(store: &Store, plan: &Plan, pages: &Pages) -> Result<(), RequestError> {
    let mark_index = if let Target::Index(index) = plan.target { index } else { 0 };
    for name in plan.logs.iter().map(|log| Name::Log(log.name)).chain([Name::Full(plan.full.name)]) {
        let mut pieces = store.stream(&name).await?;
        while let Some(piece) = pieces.next().await {
            let mut piece = piece?;
            while !piece.is_empty() {
                let data = piece.split_to(piece.len().min(PAGE_BYTES));
                let page =
                    BackupReadResponse { object: name.to_string(), data, mark_index, ..Default::default() };
                pages.send(Ok(page)).await.map_err(|_| RequestError::Disconnected)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_between_uploads_is_exact_and_one_within_has_bounds() {
        let span = |first, last, revision| Span { first: Moment(first), last: Moment(last), revision };
        let spans = [span(10, 19, Some(5)), span(30, 39, None), span(50, 59, Some(9)), span(70, 79, None)];
        let found = [9, 10, 19, 29, 45, 59, 99].map(|time| bounds(2, &spans, Moment(time)));
        assert_eq!(found, [(2, 2), (2, 5), (5, 5), (5, 5), (5, 9), (9, 9), (9, i64::MAX)]);
    }
}
