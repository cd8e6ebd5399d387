//! The `table` output format, with borders, a centred heading and right-aligned cells.
//!
//! On a terminal, columns are dropped until the table fits its width, except in the output of etcd 3.5.

use cli::print::{narrow_table, table as draw};
use etcdutl::output::ascii_table;

use super::{Answer, OutputVersion, hash_rows, member_rows, status_rows};

/// A table and the columns that may be dropped on a narrow terminal. Columns in `often_empty` are dropped first if they
/// are empty, and then the columns in `least_important`.
struct Table {
    heading: &'static [&'static str],
    rows: Vec<Vec<String>>,
    often_empty: &'static [&'static str],
    least_important: &'static [&'static str],
}

/// Formats a response, or returns `None` if this format does not support it. `columns` is the terminal width, if known.
pub(super) fn render(version: OutputVersion, answer: Answer<'_>, columns: Option<usize>) -> Option<String> {
    let Table { heading, rows, often_empty, least_important } = table(version, answer)?;
    Some(match (version, columns) {
        (OutputVersion::V3_5, _) => ascii_table(heading, &rows),
        (OutputVersion::V3_7, Some(columns)) => {
            narrow_table(heading, &rows, columns, often_empty, least_important)
        }
        (OutputVersion::V3_7, None) => draw(heading, &rows),
    })
}

fn table(version: OutputVersion, answer: Answer<'_>) -> Option<Table> {
    Some(match answer {
        Answer::MemberList(response) => Table {
            heading: &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"],
            rows: member_rows(response),
            often_empty: &["IS LEARNER"],
            least_important: &[],
        },
        Answer::EndpointHealth(list) => {
            let row = |health: &super::Health| {
                vec![
                    health.endpoint.clone(),
                    health.health.to_string(),
                    health.took.clone(),
                    health.error.clone(),
                ]
            };
            Table {
                heading: &["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
                rows: list.iter().map(row).collect(),
                often_empty: &["ERROR"],
                least_important: &["TOOK"],
            }
        }
        Answer::EndpointStatus(list) if version == OutputVersion::V3_5 => Table {
            heading: &[
                "ENDPOINT",
                "ID",
                "VERSION",
                "DB SIZE",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
            ],
            rows: status_rows(version, list),
            often_empty: &[],
            least_important: &[],
        },
        Answer::EndpointStatus(list) => Table {
            heading: &[
                "ENDPOINT",
                "ID",
                "VERSION",
                "STORAGE VERSION",
                "DB SIZE",
                "IN USE",
                "PERCENTAGE NOT IN USE",
                "QUOTA",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
                "DOWNGRADE TARGET VERSION",
                "DOWNGRADE ENABLED",
            ],
            rows: status_rows(version, list),
            often_empty: &["DOWNGRADE TARGET VERSION", "DOWNGRADE ENABLED", "ERRORS", "IS LEARNER"],
            least_important: &[
                "DOWNGRADE TARGET VERSION",
                "DOWNGRADE ENABLED",
                "PERCENTAGE NOT IN USE",
                "STORAGE VERSION",
                "RAFT APPLIED INDEX",
                "IS LEARNER",
                "QUOTA",
                "RAFT TERM",
                "IN USE",
                "VERSION",
                "DB SIZE",
                "RAFT INDEX",
                "ID",
            ],
        },
        Answer::EndpointHashKv(list) => Table {
            heading: match version {
                OutputVersion::V3_5 => &["ENDPOINT", "HASH"],
                OutputVersion::V3_7 => &["ENDPOINT", "HASH", "HASH REVISION"],
            },
            rows: hash_rows(version, list),
            often_empty: &[],
            least_important: &[],
        },
        _ => return None,
    })
}
