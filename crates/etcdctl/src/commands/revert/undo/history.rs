//! `history`: lists the changes to some keys, and the incidents among them.

use cli::FlagSpec;
use etcdutl::offline::history_output::{self, Printer};
use etcdutl::offline::history_report::Report;
use etcdutl::offline::selection;
use history::Scope;

use super::cluster::Cluster;
use super::interruption;
use super::sources::Sources;
use crate::commands::backup::is_json;
use crate::failure::Failure;
use crate::session::Session;

pub static FLAGS: &[FlagSpec] = &[
    selection::REVISIONS,
    selection::BY_USER,
    selection::DELETES_ONLY,
    history_output::KEYS,
    history_output::DIFF,
    history_output::SHOW_SECRETS,
];

pub async fn history(session: &mut Session) -> Result<(), Failure> {
    let query = super::arguments::query(&session.invocation)?;
    let mut sources = Sources::from_flags("history", session.flags())?;
    let (settings, client) = session.open().await?;
    let is_json = is_json(&settings)?;
    let cluster = Cluster::new(settings, client, &query.selection);

    let printer = Printer::new(session.flags(), is_json);
    interruption::watch()?;
    let findings =
        sources.search(&cluster, &query, Scope::new(query.selection.clone()), printer.purpose()).await?;
    findings.require_period(&query)?;
    printer.print(&findings, &query)?;
    Ok(Report { suggests_previews: true, ..sources.report(&findings) }.print(is_json)?)
}
