//! `top`: shows which prefix, user, client or call causes the load, and which prefix takes the space.
//!
//! The `top` crate collects the report. [`table`] lays it out as text, and [`live`] keeps it up to date in a terminal.

mod keys;
mod live;
mod table;

use std::io::IsTerminal as _;
use std::time::Duration;

use cli::text::printable_json;
use cli::{FlagSpec, Flags, Kind};
use client::internal::CREDENTIALS_WITHHELD;
use top::{Cluster, Column, Grouping, Query, Report};

use super::doctor::require_endpoints;
use crate::failure::{BAD_FEATURE, ERROR, Failure};
use crate::print::{Format, say};
use crate::session::Session;

/// The default timeout of each request. It is short, because one hung member delays every report by this much.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest window. Members keep no more history than this.
const MAX_WINDOW: Duration = Duration::from_secs(300);

/// The flags of `top`.
pub static FLAGS: &[FlagSpec] = &[
    crate::whole_cluster::FLAG,
    FlagSpec::new("by", Kind::Text, "what a row stands for: prefix, namespace, user, client or call")
        .default("prefix")
        .choices(&Grouping::NAMES),
    FlagSpec::new(
        "sort",
        Kind::Text,
        "column to sort by: weight, requests, writes, in, out, visited, watches, events, keys, bytes, history, errors or quota",
    )
    .default("weight")
    .choices(&Column::NAMES),
    FlagSpec::new("filter", Kind::Text, "show only the rows whose names contain this text"),
    FlagSpec::new("window", Kind::Duration, "time over which rates are averaged, from 1s to 5m").default("5s"),
    FlagSpec::new("once", Kind::Bool, "print the table once and exit; implied by -w json, or if the output is not a terminal"),
    FlagSpec::new("limit", Kind::Int, "maximum number of rows to print once; 0 prints all").default("20"),
];

/// The choices that the user can change while the table is live.
#[derive(Clone, Debug, PartialEq, Eq)]
struct View {
    by: Grouping,
    sort: Column,
    seconds: u32,
    filter: String,
    /// Whether keys go to the filter.
    is_typing: bool,
    /// The name of the highlighted row.
    selected: Option<String>,
}

impl View {
    fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        let by = Grouping::ALL[choice(flags, "by", &Grouping::NAMES)?];
        let sort = Column::ALL[choice(flags, "sort", &Column::NAMES)?];
        if !sort.applies_to(by) {
            let text =
                format!("--sort {} needs --by prefix or --by namespace: only keys take space", sort.name());
            return Err(Failure::arguments(text));
        }
        let window = flags.duration("window");
        if !(Duration::from_secs(1)..=MAX_WINDOW).contains(&window) {
            return Err(Failure::arguments("--window must be between 1s and 5m"));
        }
        Ok(Self {
            by,
            sort,
            seconds: window.as_secs() as u32,
            filter: flags.text("filter"),
            is_typing: false,
            selected: None,
        })
    }

    fn query(&self, is_final: bool) -> Query {
        Query { by: self.by, seconds: self.seconds, history: false, is_final }
    }
}

/// Returns the position of a flag's value among `names`.
fn choice(flags: &Flags, flag: &str, names: &[&str]) -> Result<usize, Failure> {
    let value = flags.text(flag);
    let position = names.iter().position(|name| name.eq_ignore_ascii_case(&value));
    position
        .ok_or_else(|| Failure::arguments(format!("--{flag} is {value:?}; use one of: {}", names.join(", "))))
}

/// Runs the command.
pub async fn top(session: &mut Session) -> Result<(), Failure> {
    if !session.invocation.args.is_empty() {
        return Err(Failure::arguments("top takes no arguments, only flags"));
    }
    let view = View::from_flags(session.flags())?;
    let limit = match usize::try_from(session.flags().int("limit")) {
        Ok(0) => usize::MAX,
        Ok(limit) => limit,
        Err(_) => return Err(Failure::arguments("--limit must not be negative; 0 prints all rows")),
    };
    let settings = session.settings()?;
    require_endpoints(&settings)?;
    let format = settings.printer.format;
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return Err(Failure::new(BAD_FEATURE, "top supports only the output formats simple, table and json"));
    }
    let timeout = if settings.explicit_timeout { settings.command_timeout } else { REQUEST_TIMEOUT };
    let cluster = Cluster::new(settings.options.clone(), timeout);
    let has_screen =
        std::io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
    let is_live = has_screen && format != Format::Json && !session.flags().bool("once");
    let mut report = cluster.report(view.query(!is_live)).await;
    let unasked = report.missing.iter().filter(|missing| missing.reason == CREDENTIALS_WITHHELD);
    settings.name_unasked(&Vec::from_iter(unasked.map(|missing| missing.member.clone())));
    require_a_member(&report)?;
    if is_live {
        return live::run(&cluster, view, report).await;
    }
    report.filter(&view.filter);
    report.sort_by(view.sort);
    if format == Format::Json {
        report.rows.truncate(limit);
        say(printable_json(serde_json::to_string(&report).map_err(|error| Failure::new(ERROR, error))?));
    } else {
        say(table::printed(&report, view.sort, limit, cli::terminal::columns()).join("\n"));
    }
    Ok(())
}

/// Fails with the members' reasons if none has reported.
fn require_a_member(report: &Report) -> Result<(), Failure> {
    match &report.missing[..] {
        _ if !report.members.is_empty() => Ok(()),
        // A refused login is reported in the server's own words, so that the usual hint follows.
        [first, rest @ ..]
            if first.reason.starts_with("etcdserver: ")
                && rest.iter().all(|other| other.reason == first.reason) =>
        {
            let is_denied = first.reason == "etcdserver: permission denied";
            let advice = if is_denied { ": top needs a user with the root role" } else { "" };
            Err(Failure::new(ERROR, format!("{}{advice}", first.reason)))
        }
        missing => {
            let lines = missing.iter().map(|missing| format!("\n  {}: {}", missing.member, missing.reason));
            Err(Failure::new(ERROR, format!("no member can report:{}", lines.collect::<String>())))
        }
    }
}
