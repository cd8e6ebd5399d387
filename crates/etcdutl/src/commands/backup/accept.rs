//! `backup accept`: confirms that a new timeline replaces the older ones, although it is unrelated to the data archived
//! before it.

use backup::timeline::accept;
use serde_json::json;

use super::archive::Archive;
use super::output::{self, Reason, Refusal, Report};
use super::{block_on, named_timeline, now, open};
use crate::commands::Invocation;
use crate::failure::Failure;

/// Runs `backup accept`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let timeline = named_timeline(&invocation.flags)?;
        block_on(async {
            accept_timeline(&Archive::read(open(&invocation.arg_text(0))?).await?, timeline).await
        })
    })
}

async fn accept_timeline(archive: &Archive, timeline: Option<u64>) -> Result<Report, Refusal> {
    archive.require_data()?;
    // Require `--timeline` instead of defaulting to the newest timeline. Since the user listed the archive, the cluster may
    // have restarted with empty data and begun another timeline, which the user has not seen.
    let timeline = timeline.ok_or_else(|| {
        archive.refuse(Reason::InvalidArgument, "name the timeline to accept with --timeline")
    })?;
    archive.require_timeline(timeline)?;
    let is_needed = archive.timelines.check(timeline).is_some();
    let text = match is_needed {
        true => {
            accept(&archive.store, timeline, now()).await?;
            format!("Accepted timeline {timeline}.\n")
        }
        false => format!("Timeline {timeline} needs no acceptance; nothing was changed.\n"),
    };
    let errors = Archive::read(archive.store.clone()).await?.errors();
    Ok(Report { text, json: json!({"line": timeline, "changed": is_needed}), errors })
}
