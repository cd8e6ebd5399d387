//! The call for the view "Top": the report of `etcdctl top`, with each row's history.

use serde::Deserialize;
use serde_json::{Value, json};
use top::{Column, Grouping, Query};
use web::Refusal;

use crate::errors::code_of;
use crate::sessions::Connection;

/// The maximum number of rows that the page shows.
const MAX_ROWS: usize = 50;

#[derive(Deserialize)]
pub struct Top {
    by: Grouping,
    /// One of [`Column::NAMES`].
    sort: String,
    seconds: u32,
    #[serde(default)]
    filter: String,
}

/// Returns the report. Fails if no member reports because the user must log in or is not root.
pub async fn top(connection: &Connection, input: Top) -> Result<Value, Refusal> {
    let Top { by, sort, seconds, filter } = input;
    let column = Column::ALL.into_iter().find(|column| column.name() == sort);
    let column = column.ok_or_else(|| Refusal::new("input", format!("there is no column {sort:?}")))?;
    let mut report = connection.top().report(Query { by, seconds, history: true, is_final: false }).await;
    let refused =
        report.missing.iter().find_map(|missing| Some((code_of(&missing.reason)?, &missing.reason)));
    match refused.filter(|_| report.members.is_empty()) {
        Some(("denied", _)) => {
            return Err(Refusal::new("denied", "This view needs a user with the root role."));
        }
        Some(("login", reason)) => return Err(Refusal::new("login", reason.clone())),
        _ => {}
    }
    report.filter(&filter);
    report.sort_by(column);
    let count = report.rows.len();
    report.rows.truncate(MAX_ROWS);
    Ok(json!({ "report": report, "count": count }))
}
