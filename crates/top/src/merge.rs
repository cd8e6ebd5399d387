//! Merges the members' responses into rows, and ranks them.
//!
//! One number, the weight, ranks busy prefixes against large ones. A row's traffic weighs its load. The stored bytes
//! together weigh [`FULL_STORE_LOAD`] times the square root of the fraction of the quota that they fill. Space thus
//! decides the order in a quiet cluster even if the store is small, and heavy traffic decides it in any store.

use std::collections::BTreeMap;

use client::proto::retcdpb::{
    TopSpaceResponse, TopSpaceRow, TopTrafficResponse, TopTrafficRow, top_traffic_row,
};

use crate::report::{Grouping, Kind, Row, escape};

/// The load that a member reports for one minimal request.
const REQUEST_LOAD: f64 = 10_000.0;
/// The weight of a store that fills its quota, in minimal requests per second.
const FULL_STORE_LOAD: f64 = 1_000.0;
/// The quota that is assumed for a member without one. It is etcd's default.
const ASSUMED_QUOTA_BYTES: u64 = 2 << 30;
/// A top-level directory is shown as one row if it has more than this many subdirectories, and none of them has more
/// than [`NOTABLE_SHARE`] of it.
const FEW_SUBDIRECTORIES: usize = 10;
const NOTABLE_SHARE: f64 = 0.1;

type Rows<'a> = BTreeMap<(Kind, &'a [u8]), Row>;

/// What one member has reported.
pub(crate) struct Traffic {
    pub response: TopTrafficResponse,
    /// The failed calls of each row, if the member counts them.
    pub errors: Vec<u64>,
}

/// Returns the rows, in no particular order, and their total.
pub(crate) fn merge(by: Grouping, traffic: &[&Traffic], space: Option<&TopSpaceResponse>) -> (Vec<Row>, Row) {
    let mut rows = Rows::new();
    for Traffic { response, errors } in traffic {
        for (row, errors) in response.rows.iter().zip(errors.iter().chain(std::iter::repeat(&0))) {
            let kind = match row.kind() {
                top_traffic_row::Kind::Named => Kind::Named,
                top_traffic_row::Kind::Unnamed => Kind::Unnamed,
                top_traffic_row::Kind::Other => Kind::Other,
            };
            add(rows.entry((kind, &row.name)).or_default(), &rates(row, *errors, response.seconds));
        }
    }
    if let Some(space) = space {
        add_space(&mut rows, by, space);
    }
    if by == Grouping::Prefix {
        combine_even_directories(&mut rows);
    }
    let mut total = Row { name: name(by, Kind::Total, &[]), kind: Kind::Total, ..Row::default() };
    rows.values().for_each(|row| add(&mut total, row));
    let quota =
        space.map(|space| space.quota_bytes).filter(|bytes| *bytes > 0).unwrap_or(ASSUMED_QUOTA_BYTES);
    let stored = stored_bytes(&total).max(1.0);
    let weight_per_byte = FULL_STORE_LOAD * (stored / quota as f64).sqrt() / stored;
    let weight = |row: &Row| row.load + stored_bytes(row) * weight_per_byte;
    let percent = |row: &Row| 100.0 * weight(row) / weight(&total).max(f64::MIN_POSITIVE);
    let was_active = |row: &Row| row.load_history.iter().any(|load| *load > 0.0);
    let rows = rows.into_iter().filter(|(_, row)| weight(row) > 0.0 || was_active(row));
    let rows = rows.map(|((kind, key), row)| Row {
        name: name(by, kind, key),
        kind,
        weight_percent: percent(&row),
        ..row
    });
    (rows.collect(), Row { weight_percent: percent(&total), ..total })
}

fn name(by: Grouping, kind: Kind, key: &[u8]) -> String {
    let description = match (kind, by) {
        (Kind::Named, _) => return escape(key),
        (Kind::Unnamed, Grouping::User) => "anonymous",
        (Kind::Unnamed, Grouping::Client) => "Unix socket",
        (Kind::Unnamed, _) => "no prefix",
        (Kind::Other, _) => "other",
        (Kind::Total, _) => "total",
    };
    format!("({description})")
}

fn rates(row: &TopTrafficRow, errors: u64, seconds: u32) -> Row {
    let rate = |count: u64| count as f64 / f64::from(seconds.max(1));
    Row {
        load: rate(row.load) / REQUEST_LOAD,
        requests_per_second: rate(row.requests),
        writes_per_second: rate(row.writes),
        bytes_in_per_second: rate(row.bytes_in),
        bytes_out_per_second: rate(row.bytes_out),
        keys_visited_per_second: rate(row.keys_visited),
        errors_per_second: rate(errors),
        watches: row.watches,
        events_per_second: rate(row.events),
        load_history: row.load_history.iter().map(|load| *load as f64 / REQUEST_LOAD).collect(),
        ..Row::default()
    }
}

fn add(sum: &mut Row, row: &Row) {
    sum.load += row.load;
    sum.requests_per_second += row.requests_per_second;
    sum.writes_per_second += row.writes_per_second;
    sum.bytes_in_per_second += row.bytes_in_per_second;
    sum.bytes_out_per_second += row.bytes_out_per_second;
    sum.keys_visited_per_second += row.keys_visited_per_second;
    sum.watches = sum.watches.saturating_add(row.watches);
    sum.events_per_second += row.events_per_second;
    sum.errors_per_second += row.errors_per_second;
    let known =
        |sum: Option<u64>, more: Option<u64>| more.map(|more| more.saturating_add(sum.unwrap_or(0))).or(sum);
    sum.live_keys = known(sum.live_keys, row.live_keys);
    sum.live_bytes = known(sum.live_bytes, row.live_bytes);
    sum.history_bytes = known(sum.history_bytes, row.history_bytes);
    sum.load_history.resize(sum.load_history.len().max(row.load_history.len()), 0.0);
    sum.load_history.iter_mut().zip(&row.load_history).for_each(|(sum, load)| *sum += load);
}

fn stored_bytes(row: &Row) -> f64 {
    row.live_bytes.unwrap_or(0) as f64 + row.history_bytes.unwrap_or(0) as f64
}

/// Returns the directories that contain `prefix`, outermost first.
fn directories_above(prefix: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    (2..prefix.len()).map(|len| &prefix[..len]).filter(|directory| directory.ends_with(b"/"))
}

/// Sets the space columns. The member reports nested totals, so each one is subtracted from the directory above it.
fn add_space<'a>(rows: &mut Rows<'a>, by: Grouping, space: &'a TopSpaceResponse) {
    let set = |row: &mut Row, usage: &TopSpaceRow| {
        row.live_keys = Some(usage.live_keys);
        row.live_bytes = Some(usage.live_bytes);
        row.history_bytes = Some(usage.history_bytes);
    };
    if !space.more {
        rows.values_mut().for_each(|row| set(row, &TopSpaceRow::default()));
    }
    // What is in no listed prefix is either too small to be listed, or has no prefix.
    let rest = (if space.more { Kind::Other } else { Kind::Unnamed }, &[][..]);
    set(rows.entry(rest).or_default(), &space.total.clone().unwrap_or_default());
    let listed = || space.rows.iter().filter(|usage| by == Grouping::Namespace || !usage.is_namespace);
    listed().for_each(|usage| set(rows.entry((Kind::Named, &usage.prefix)).or_default(), usage));
    for usage in listed() {
        let mut above = directories_above(&usage.prefix).rev().map(|directory| (Kind::Named, directory));
        let parent = above.find(|key| rows.get(key).is_some_and(|row| row.live_keys.is_some()));
        let parent = rows.entry(parent.unwrap_or(rest)).or_default();
        parent.live_keys = parent.live_keys.map(|keys| keys.saturating_sub(usage.live_keys));
        parent.live_bytes = parent.live_bytes.map(|bytes| bytes.saturating_sub(usage.live_bytes));
        parent.history_bytes = parent.history_bytes.map(|bytes| bytes.saturating_sub(usage.history_bytes));
    }
}

/// Replaces the rows under a top-level directory with one row, if both its load and its space are spread evenly over
/// them. Otherwise an application that has one subdirectory per job would rank below every other prefix.
fn combine_even_directories(rows: &mut Rows<'_>) {
    let mut children: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for (_, prefix) in rows.keys().filter(|(kind, _)| *kind == Kind::Named) {
        if let Some(root) = directories_above(prefix).next().filter(|root| *root != b"/registry/") {
            children.entry(root).or_default().push(prefix);
        }
    }
    for (root, children) in children {
        let child_rows = || children.iter().map(|child| &rows[&(Kind::Named, *child)]);
        let mut sum = rows.get(&(Kind::Named, root)).cloned().unwrap_or_default();
        child_rows().for_each(|row| add(&mut sum, row));
        let is_notable = |row: &Row| {
            row.load > NOTABLE_SHARE * sum.load || stored_bytes(row) > NOTABLE_SHARE * stored_bytes(&sum)
        };
        if children.len() > FEW_SUBDIRECTORIES && !child_rows().any(is_notable) {
            children.iter().for_each(|child| drop(rows.remove(&(Kind::Named, *child))));
            rows.insert((Kind::Named, root), sum);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Column, Report};

    fn traffic(seconds: u32, rows: &[(&str, u64)]) -> Traffic {
        let row = |(name, requests): &(&str, u64)| TopTrafficRow {
            name: name.to_string().into(),
            requests: *requests,
            load: requests * 10_000,
            ..Default::default()
        };
        let response =
            TopTrafficResponse { seconds, rows: rows.iter().map(row).collect(), ..Default::default() };
        Traffic { response, errors: Vec::new() }
    }

    /// Prefixes with four slashes are namespaces.
    fn space(total: u64, rows: &[(&str, u64)]) -> TopSpaceResponse {
        let row = |(prefix, live_bytes): &(&str, u64)| TopSpaceRow {
            prefix: prefix.to_string().into(),
            is_namespace: prefix.matches('/').count() == 4,
            live_bytes: *live_bytes,
            ..Default::default()
        };
        let (total, rows) = (Some(row(&("", total))), rows.iter().map(row).collect());
        TopSpaceResponse { scanned: true, total, rows, ..Default::default() }
    }

    /// Returns the name, the request rate and the live bytes of each row, heaviest first.
    fn ranked(by: Grouping, traffic: &[&Traffic], space: &TopSpaceResponse) -> Vec<String> {
        let mut report = Report { rows: merge(by, traffic, Some(space)).0, ..Report::default() };
        report.sort_by(Column::Weight);
        let line = |row: &Row| format!("{} {} {:?}", row.name, row.requests_per_second, row.live_bytes);
        report.rows.iter().map(line).collect()
    }

    #[test]
    fn rates_are_summed_over_members_with_different_windows() {
        let (old, restarted) = (traffic(5, &[("/a/", 50), ("/b/", 100)]), traffic(2, &[("/a/", 40)]));
        let rows = ranked(Grouping::Prefix, &[&old, &restarted], &space(7, &[("/a/", 7)]));
        assert_eq!(rows, ["/a/ 30 Some(7)", "/b/ 20 Some(0)"]);
    }

    #[test]
    fn every_byte_is_in_one_row() {
        let nested = [("/registry/", 90), ("/registry/pods/", 70), ("/registry/pods/dev/", 60)];
        let mut space = space(95, &nested);
        let expected = ["/registry/pods/ 0 Some(70)", "/registry/ 0 Some(20)", "(no prefix) 0 Some(5)"];
        assert_eq!(ranked(Grouping::Prefix, &[], &space), expected);
        space.more = true;
        let expected = [
            "/small/ 9 None",
            "/registry/pods/dev/ 0 Some(60)",
            "/registry/ 0 Some(20)",
            "/registry/pods/ 0 Some(10)",
            "(other) 0 Some(5)",
        ];
        assert_eq!(ranked(Grouping::Namespace, &[&traffic(1, &[("/small/", 9)])], &space), expected);
    }

    #[test]
    fn space_ranks_above_light_traffic_and_below_heavy_traffic() {
        let space = space(100 << 20, &[("/large/", 100 << 20)]);
        let first =
            |requests| ranked(Grouping::Prefix, &[&traffic(1, &[("/busy/", requests)])], &space).remove(0);
        assert!(first(50).starts_with("/large/") && first(1_000).starts_with("/busy/"));
    }

    #[test]
    fn a_light_subdirectory_keeps_its_row() {
        let traffic = traffic(1, &[("/app/", 100), ("/app/jobs/", 1)]);
        let expected = ["/app/ 100 Some(0)", "/app/jobs/ 1 Some(0)"];
        assert_eq!(ranked(Grouping::Prefix, &[&traffic], &space(0, &[])), expected);
    }

    #[test]
    fn a_row_that_is_idle_now_keeps_its_history() {
        let mut traffic = traffic(5, &[("alice", 0), ("bob", 0)]);
        traffic.response.rows[0].load_history = vec![0, 70_000];
        let (rows, total) = merge(Grouping::User, &[&traffic, &traffic], None);
        assert_eq!(rows.iter().map(|row| &row.name).collect::<Vec<_>>(), ["alice"]);
        assert_eq!(total.load_history, [0.0, 14.0]);
    }

    #[test]
    fn a_directory_with_evenly_spread_load_is_one_row() {
        let names: Vec<_> = (0..50).map(|job| format!("/jobs/{job}/")).collect();
        let mut rows: Vec<_> = names.iter().map(|name| (name.as_str(), 2)).collect();
        rows.push(("/web/sessions/", 10));
        let expected = ["/jobs/ 100 Some(0)", "/web/sessions/ 10 Some(0)"];
        assert_eq!(ranked(Grouping::Prefix, &[&traffic(1, &rows)], &space(0, &[])), expected);
        rows[7].1 = 40;
        assert_eq!(ranked(Grouping::Prefix, &[&traffic(1, &rows)], &space(0, &[]))[0], "/jobs/7/ 40 Some(0)");
    }
}
