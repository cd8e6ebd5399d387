//! The merged report. Its serialised form is the output of `etcdctl top -w json`.

use client::proto::retcdpb::top_traffic_request as pb;
use serde::{Deserialize, Serialize};

/// What the rows of a report stand for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grouping {
    /// Key prefixes. For Kubernetes, these are the resources.
    #[default]
    Prefix,
    /// Key prefixes with one more directory. For Kubernetes, these are the namespaces of each resource.
    Namespace,
    User,
    Client,
    Call,
}

impl Grouping {
    pub const ALL: [Self; 5] = [Self::Prefix, Self::Namespace, Self::User, Self::Client, Self::Call];
    /// The names of [`Grouping::ALL`], in the same order.
    pub const NAMES: [&str; 5] = ["prefix", "namespace", "user", "client", "call"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns whether the rows are key prefixes. Only those take space.
    pub fn is_by_key(self) -> bool {
        matches!(self, Self::Prefix | Self::Namespace)
    }

    pub(crate) fn on_wire(self) -> pb::Grouping {
        match self {
            Self::Prefix => pb::Grouping::Prefix,
            Self::Namespace => pb::Grouping::Namespace,
            Self::User => pb::Grouping::User,
            Self::Client => pb::Grouping::Client,
            Self::Call => pb::Grouping::Call,
        }
    }
}

/// A column by which rows can be sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column {
    Weight,
    Requests,
    Writes,
    BytesIn,
    BytesOut,
    KeysVisited,
    Watches,
    Events,
    LiveKeys,
    LiveBytes,
    HistoryBytes,
    Errors,
    Quota,
}

impl Column {
    pub const ALL: [Self; 13] = [
        Self::Weight,
        Self::Requests,
        Self::Writes,
        Self::BytesIn,
        Self::BytesOut,
        Self::KeysVisited,
        Self::Watches,
        Self::Events,
        Self::LiveKeys,
        Self::LiveBytes,
        Self::HistoryBytes,
        Self::Errors,
        Self::Quota,
    ];
    /// The names of [`Column::ALL`], in the same order.
    pub const NAMES: [&str; 13] = [
        "weight", "requests", "writes", "in", "out", "visited", "watches", "events", "keys", "bytes",
        "history", "errors", "quota",
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns whether the rows of a grouping have this column.
    pub fn applies_to(self, by: Grouping) -> bool {
        by.is_by_key() || !matches!(self, Self::LiveKeys | Self::LiveBytes | Self::HistoryBytes | Self::Quota)
    }

    /// Returns a row's value, or `None` if it is not known.
    pub fn of(self, row: &Row) -> Option<f64> {
        match self {
            Self::Weight => Some(row.weight_percent),
            Self::Requests => Some(row.requests_per_second),
            Self::Writes => Some(row.writes_per_second),
            Self::BytesIn => Some(row.bytes_in_per_second),
            Self::BytesOut => Some(row.bytes_out_per_second),
            Self::KeysVisited => Some(row.keys_visited_per_second),
            Self::Watches => Some(row.watches as f64),
            Self::Events => Some(row.events_per_second),
            Self::Errors => Some(row.errors_per_second),
            Self::Quota => row.quota_percent,
            Self::LiveKeys => row.live_keys.map(|keys| keys as f64),
            Self::LiveBytes => row.live_bytes.map(|bytes| bytes as f64),
            Self::HistoryBytes => row.history_bytes.map(|bytes| bytes as f64),
        }
    }
}

/// The traffic and the space of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Report {
    pub by: Grouping,
    /// The length of the window over which the rates are averaged.
    pub seconds: u32,
    /// The names of the members whose traffic is included.
    pub members: Vec<String>,
    /// The members whose traffic is not included.
    pub missing: Vec<Missing>,
    /// Sentences about anything else that makes the report incomplete.
    pub warnings: Vec<String>,
    /// The origin of the space columns, if the rows have them.
    pub space: Option<Space>,
    /// The sum of all rows.
    pub total: Row,
    /// Heaviest first. Every request and every key is counted in exactly one row.
    pub rows: Vec<Row>,
}

impl Report {
    /// Sorts the rows by a column, largest first.
    pub fn sort_by(&mut self, column: Column) {
        let key = |row: &Row, column: Column| column.of(row).unwrap_or(0.0);
        self.rows.sort_by(|one, other| {
            let order = |column| key(other, column).total_cmp(&key(one, column));
            order(column).then(order(Column::Weight)).then_with(|| one.name.cmp(&other.name))
        });
    }

    /// Keeps the rows whose names contain `text`. The total and the weights still refer to all rows.
    pub fn filter(&mut self, text: &str) {
        self.rows.retain(|row| row.name.contains(text));
    }
}

/// A member that did not report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Missing {
    /// The member's name, or an endpoint if the member list is not available.
    pub member: String,
    pub reason: String,
}

/// The scan from which the space columns come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Space {
    /// The name of the member that was asked.
    pub member: String,
    pub revision: i64,
    pub age_ms: u64,
    /// That member's space quota, or 0 if it has none.
    pub quota_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    #[default]
    Named,
    /// Calls without a key, anonymous callers, or clients on a Unix socket.
    Unnamed,
    /// The sum of the rows that were too light to keep.
    Other,
    Total,
}

/// One prefix, user, client or call. Traffic is the sum over all members that reported.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Row {
    /// The name with Go's escapes for backslashes and unprintable bytes, or a description in parentheses if the kind is
    /// not [`Kind::Named`].
    pub name: String,
    pub kind: Kind,
    /// The row's share of the load and the space together.
    pub weight_percent: f64,
    /// The weighted sum of the traffic columns, in minimal requests per second.
    pub load: f64,
    pub requests_per_second: f64,
    pub writes_per_second: f64,
    pub bytes_in_per_second: f64,
    pub bytes_out_per_second: f64,
    pub keys_visited_per_second: f64,
    pub watches: u64,
    pub events_per_second: f64,
    /// The space columns are `None` if they are not known.
    pub live_keys: Option<u64>,
    pub live_bytes: Option<u64>,
    pub history_bytes: Option<u64>,
    /// Failed calls. Members that run retcd 0.3.0 report none.
    pub errors_per_second: f64,
    /// The use of the fullest quota rule that affects this row.
    pub quota_percent: Option<f64>,
    /// The load in each 10-second step of the last five minutes, newest first, if the query asked for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub load_history: Vec<f64>,
}

/// Escapes backslashes, unprintable characters and invalid UTF-8, so that the text is safe to display.
pub(crate) fn escape(bytes: impl AsRef<[u8]>) -> String {
    let unquoted = |part: &[u8]| {
        let quoted = gotext::quote(part);
        quoted[1..quoted.len() - 1].to_owned()
    };
    bytes.as_ref().split(|byte| *byte == b'"').map(unquoted).collect::<Vec<_>>().join("\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped() {
        assert_eq!(escape(b"/a\x1b[2J\n\xff\\\"/"), r#"/a\x1b[2J\n\xff\\"/"#);
        assert_eq!(escape("/größe\u{202e}\u{9b}/"), r"/größe\u202e\u009b/");
    }

    #[test]
    fn the_lists_are_in_the_order_of_the_variants() {
        assert!(Grouping::ALL.into_iter().enumerate().all(|(at, by)| by as usize == at));
        assert!(Column::ALL.into_iter().enumerate().all(|(at, column)| column as usize == at));
    }
}
