//! The commands `backup now` and `backup mark`.

use cli::progress::Watched;
use client::proto::retcdpb as pb;
use serde_json::json;

use crate::failure::{BAD_FEATURE, Failure};
use crate::print::{Format, say};
use crate::session::{Session, Settings};

/// Takes a full backup. This can take long, so there is no timeout unless the user sets one.
pub async fn now(session: &mut Session) -> Result<(), Failure> {
    let (settings, client) = session.open().await?;
    let is_json = is_json(&settings)?;
    settings.reach(&client).await?;

    let progress = Watched::start("taking a full backup", 0, || 0);
    let made = settings.limited_if_asked(&client).call(pb::BackupNowRequest::default()).await?;
    drop(progress);

    let pb::BackupNowResponse { object, revision } = made;
    say(match is_json {
        true => json!({"object": object, "revision": revision}).to_string(),
        false => format!("Full backup stored as {object}"),
    });
    Ok(())
}

/// Creates a mark, which is a named restore point. etcdctl applies no timeout by default, because a member that has
/// just started must first open the backup archive. The member applies its own timeout.
pub async fn mark(session: &mut Session) -> Result<(), Failure> {
    let name = session.invocation.arg_text(0);
    let (settings, client) = session.open().await?;
    let is_json = is_json(&settings)?;
    settings.reach(&client).await?;
    let request = pb::BackupMarkRequest { name: name.clone() };

    let progress = Watched::start("storing the mark", 0, || 0);
    let pb::BackupMarkResponse { revision } = settings.limited_if_asked(&client).call(request).await?;
    drop(progress);

    say(match is_json {
        true => json!({"name": name, "revision": revision}).to_string(),
        false => format!("Mark {name} is revision {revision}"),
    });
    Ok(())
}

/// Returns whether `--write-out` selects JSON instead of text. Fails for the formats that the backup commands do not
/// support.
pub fn is_json(settings: &Settings) -> Result<bool, Failure> {
    match settings.printer.format {
        Format::Json => Ok(true),
        Format::Simple | Format::Table => Ok(false),
        Format::Fields | Format::Protobuf => Err(Failure::new(
            BAD_FEATURE,
            "this command does not support this output format: use simple or json",
        )),
    }
}
