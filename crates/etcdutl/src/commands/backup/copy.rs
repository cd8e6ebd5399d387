//! `backup copy`: copies an archive to another location.

use backup::layout::Name;
use backup::mirror::{MirrorError, mirror};
use backup::store::Missing;
use backup::timeline::Timelines;
use serde_json::json;

use super::output::{self, Reason, Report, texts};
use super::{block_on, open, open_as};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::print::write_stdout;

/// Runs `backup copy`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let from = open(&invocation.arg_text(0))?;
        let to = open_as(&invocation.arg_text(1), Missing::Made)?;
        let (is_json, mut copied) = (output::is_json(invocation), Vec::new());
        let mut notify = |name: &Name| match is_json {
            true => copied.push(name.clone()),
            false => write_stdout(&format!("{name}\n")),
        };
        let unaccepted = block_on(async {
            mirror(&from, &to, &mut notify).await.map_err(|error| match error {
                MirrorError::Store(error) => error.into(),
                error => Reason::InvalidArgument.with(error),
            })?;
            Ok(Timelines::load(&from).await?.unaccepted())
        })?;
        let errors = unaccepted.iter().map(|found| format!("the copy is complete, but {found}")).collect();
        Ok(Report { text: String::new(), json: json!({"copied": texts(&copied)}), errors })
    })
}
