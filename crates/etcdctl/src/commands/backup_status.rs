//! `backup status`: shows the backup status that each member reports, and whether a restore would work.
//!
//! The command succeeds only if every endpoint answers, reports no error, and knows of a full backup.

use cli::print::table;
use cli::text::printable;
use cli::text::printable_json;
use client::proto::retcdpb::{BackupStatusRequest, BackupStatusResponse};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::backup::is_json;
use super::endpoint::{ask_each, endpoints};
use crate::failure::{ERROR, Failure};
use crate::print::say;
use crate::session::Session;

const HEADING: [&str; 8] = [
    "ENDPOINT",
    "HEALTHY",
    "ARCHIVE",
    "UPLOADED BY",
    "STORED UP TO",
    "LAST FULL BACKUP",
    "RESTORABLE SINCE",
    "REQUESTS PER HOUR",
];
const NO_FULL_BACKUP: &str = "nothing can be restored yet: there is no full backup";
const NOT_READ: &str = "this member has not read the archive yet";

pub async fn status(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    let is_json = is_json(&settings)?;
    let asked = endpoints(session, &settings).await?;
    if asked.is_empty() {
        return Err(Failure::new(ERROR, client::Error::NoEndpoints));
    }
    let (answered, failed) = ask_each(&settings, asked, BackupStatusRequest::default()).await?;
    let answered =
        answered.into_iter().map(|(endpoint, status)| Report { endpoint, status, has_answered: true });
    let failed = failed.into_iter().map(|(endpoint, error)| Report::failed(endpoint, &error));
    let reports: Vec<_> = answered.chain(failed).collect();
    if is_json {
        say(printable_json(Value::from_iter(reports.iter().map(Report::json)).to_string()));
        for report in reports.iter().filter(|report| !report.has_answered) {
            eprintln!("{}: {}", report.endpoint, explain(&report.status.errors.join("; ")));
        }
    } else {
        let rows: Vec<_> = reports.iter().filter(|report| report.has_answered).map(Report::row).collect();
        if !rows.is_empty() {
            say(table(&HEADING, &rows).trim_end());
        }
        say(verdict(&reports));
    }
    if reports.iter().all(Report::is_healthy) { Ok(()) } else { Err(Failure::silent(ERROR)) }
}

/// The status of one endpoint.
struct Report {
    endpoint: String,
    status: BackupStatusResponse,
    has_answered: bool,
}

impl Report {
    fn failed(endpoint: String, error: &str) -> Self {
        let errors = vec![format!("cannot get the backup status: {error}")];
        Self { endpoint, status: BackupStatusResponse { errors, ..Default::default() }, has_answered: false }
    }

    fn problems(&self) -> Vec<&str> {
        let mut problems = Vec::from_iter(self.status.errors.iter().map(String::as_str));
        if self.status.last_full > 0 {
            return problems;
        }

        // A member knows its timeline once it has listed the full backups.
        if self.status.line > 0 {
            problems.push(NO_FULL_BACKUP);
        } else if problems.is_empty() {
            problems.push(NOT_READ);
        }
        problems
    }

    fn is_healthy(&self) -> bool {
        self.problems().is_empty()
    }

    /// Returns the earliest and the latest time that can be restored, or `None` if there is no full backup. A full
    /// backup does not extend the range, because a member that is cut off takes it without the latest writes.
    fn range(&self) -> Option<(u64, u64)> {
        let BackupStatusResponse { last_full, window_start, stored_until, .. } = self.status;
        let start = if window_start == 0 { last_full } else { window_start };
        (last_full > 0).then_some((start, stored_until.max(start)))
    }

    fn row(&self) -> Vec<String> {
        let status = &self.status;
        let or = |text: String, fallback: &str| {
            if text.is_empty() { fallback.to_owned() } else { printable(&text) }
        };
        // Choose the text for empty cells. A member that reports errors may be unable to read the archive, so its
        // missing values are shown as "unknown" instead of "none yet".
        let absent = if status.errors.is_empty() { "none yet" } else { "unknown" };
        let stored = match (status.stored_until, status.stored_index) {
            (0, index @ 1..) => format!("entry {index}"),
            (until, _) => or(time(until), absent),
        };
        vec![
            self.endpoint.clone(),
            self.is_healthy().to_string(),
            or(status.url.clone(), "unknown"),
            or(status.shipper_name.clone(), absent),
            stored,
            or(time(status.last_full), absent),
            or(time(self.range().map_or(0, |(start, _)| start)), absent),
            format!("{} writes, {} reads", status.write_requests_per_hour, status.read_requests_per_hour),
        ]
    }

    fn json(&self) -> Value {
        let status = &self.status;
        json!({
            "endpoint": self.endpoint,
            "url": status.url,
            "line": status.line,
            "shipper": format!("{:x}", status.shipper),
            "shipperName": status.shipper_name,
            "storedIndex": status.stored_index,
            "storedUntil": time(status.stored_until),
            "lastFull": time(status.last_full),
            "windowStart": time(status.window_start),
            "errors": status.errors,
            "healthy": self.is_healthy(),
            "writeRequestsPerHour": status.write_requests_per_hour,
            "readRequestsPerHour": status.read_requests_per_hour,
        })
    }
}

/// Returns the summary printed below the table: the problems, one per line, or else the time range that can be
/// restored.
fn verdict(reports: &[Report]) -> String {
    if !reports.iter().all(Report::is_healthy) {
        let has_reported_problem = reports.iter().any(|report| report.has_answered && !report.is_healthy());
        let mut text =
            if has_reported_problem { "Backup is unhealthy:" } else { "Backup status is unknown:" }
                .to_owned();
        for report in reports {
            text.extend(
                report
                    .problems()
                    .iter()
                    .map(|problem| format!("\n  {}: {}", report.endpoint, explain(problem))),
            );
        }
        return text;
    }
    // Members may be configured with different archives. For each archive, keep the report with the latest end time,
    // which comes from the member that uploads to it.
    let mut archives: Vec<_> =
        reports.iter().filter_map(|report| Some((&report.status.url, report.range()?))).collect();
    archives.sort_by_key(|(url, (_, end))| (*url, std::cmp::Reverse(*end)));
    archives.dedup_by_key(|(url, _)| *url);
    let line = |(url, (start, end)): &(&String, (u64, u64))| {
        let archive = if archives.len() > 1 { format!(" in {}", printable(url)) } else { String::new() };
        format!("Backup{archive} is healthy; can restore from {} to {}", time(*start), time(*end))
    };
    archives.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Words a problem for a terminal. The JSON output keeps the server's text.
fn explain(problem: &str) -> String {
    if problem.contains("this member ships no backups") {
        return "continuous backup is off: to turn it on, start the member with --backup-url, or set backup-url in its configuration file".to_owned();
    }
    if problem.contains("unknown service retcdpb.Backup") {
        return "this server has no backup service: the endpoint must be a retcd member, not etcd or a gRPC proxy"
            .to_owned();
    }
    printable(problem)
}

/// Formats Unix milliseconds as a UTC time. Returns an empty string for 0, which means that the time is not known.
fn time(millis: u64) -> String {
    let time = i64::try_from(millis).ok().filter(|millis| *millis > 0).map(Timestamp::from_millisecond);
    time.and_then(Result::ok).map_or_else(String::new, |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(endpoint: &str, last_full: u64, stored_until: u64, errors: &[&str]) -> Report {
        let status = BackupStatusResponse {
            url: "s3://b".to_owned(),
            last_full,
            window_start: last_full / 2,
            stored_until,
            errors: errors.iter().map(|error| (*error).to_owned()).collect(),
            write_requests_per_hour: 3600,
            ..Default::default()
        };
        Report { endpoint: endpoint.to_owned(), status, has_answered: true }
    }

    #[test]
    fn healthy_means_that_every_endpoint_knows_of_a_restorable_backup() {
        let good = || report("a", 2000, 5000, &[]);
        assert_eq!(
            verdict(&[good(), report("b", 2000, 9000, &[])]),
            "Backup is healthy; can restore from 1970-01-01T00:00:01Z to 1970-01-01T00:00:09Z"
        );

        let mut without_full_backup = report("b", 0, 9000, &[]);
        without_full_backup.status.line = 1;
        for (other, expected) in [
            (report("b", 2000, 9000, &["denied"]), "Backup is unhealthy:\n  b: denied".to_owned()),
            (without_full_backup, format!("Backup is unhealthy:\n  b: {NO_FULL_BACKUP}")),
            (report("b", 0, 0, &[]), format!("Backup is unhealthy:\n  b: {NOT_READ}")),
            (report("b", 0, 0, &["unreachable"]), "Backup is unhealthy:\n  b: unreachable".to_owned()),
            (
                Report::failed("b".to_owned(), "timeout"),
                "Backup status is unknown:\n  b: cannot get the backup status: timeout".to_owned(),
            ),
        ] {
            assert!(other.json().to_string().contains("\"healthy\":false"));
            assert_eq!(verdict(&[good(), other]), expected);
        }
    }

    #[test]
    fn the_range_ends_where_the_archive_is_known_to_be_complete() {
        let range = |stored_until| report("a", 8000, stored_until, &[]).range();
        assert_eq!([9000, 5000, 0].map(range), [9000, 5000, 4000].map(|end| Some((4000, end))));
    }

    #[test]
    fn text_from_a_member_cannot_control_the_terminal() {
        let mut report = report("a", 2000, 0, &["denied\x1b[2J"]);
        report.status.shipper_name = "m\x1b[2J".to_owned();

        let text = report.row().concat() + &verdict(&[report]);
        assert!(!text.contains('\x1b') && text.contains("m\\u{1b}[2J"), "{text}");
    }

    #[test]
    fn no_cell_is_blank() {
        let row = |errors| report("a", 0, 0, errors).row()[3..].join("|");
        assert_eq!(row(&[]), "none yet|none yet|none yet|none yet|3600 writes, 0 reads");
        assert_eq!(row(&["denied"]), "unknown|unknown|unknown|unknown|3600 writes, 0 reads");
    }

    #[test]
    fn json_keeps_its_keys() {
        assert_eq!(
            report("a", 2000, 0, &[]).json().to_string(),
            "{\"endpoint\":\"a\",\"url\":\"s3://b\",\"line\":0,\"shipper\":\"0\",\"shipperName\":\"\",\"storedIndex\":0,\
             \"storedUntil\":\"\",\"lastFull\":\"1970-01-01T00:00:02Z\",\"windowStart\":\"1970-01-01T00:00:01Z\",\"errors\":[],\
             \"healthy\":true,\"writeRequestsPerHour\":3600,\"readRequestsPerHour\":0}"
        );
    }
}
