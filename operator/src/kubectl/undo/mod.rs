//! `history` and `undo`, which run the etcdctl commands of the same names in a temporary pod.
//!
//! The plugin creates that pod with the user's own permissions. The operator takes no part, so it lends none of its own. One
//! etcdctl process shows the preview, asks, and writes.

mod exec;
pub(super) mod flags;
mod inputs;
mod sizes;
mod workspace;

use std::io::IsTerminal as _;

use cli::Flags;
use cli::text::shell_word;
use exec::{Exec, Readiness};
use tokio::signal::unix::{SignalKind, signal};
use workspace::Workspace;

use super::{Session, follow};
use crate::api::names;
use crate::objects::undo;

const IMAGE_ADVICE: &str = "pass --image with a retcd image of release 0.6.0 or later";

struct Request<'a> {
    cluster: &'a str,
    image: String,
    /// The arguments of etcdctl.
    words: Vec<String>,
    /// The plugin's arguments in the commands that etcdctl suggests.
    suggested: String,
    may_write: bool,
    asks: bool,
}

/// Runs `command`, and exits with the exit code of etcdctl.
pub(super) async fn run(session: &Session, command: &str, name: &str, flags: &Flags) -> anyhow::Result<()> {
    let mut words = flags::for_etcdctl(command, flags)?;
    let may_write = command == "undo" && !flags.bool("dry-run");
    let asks = may_write && !flags.bool("yes");
    anyhow::ensure!(
        !asks || (std::io::stdin().is_terminal() && std::io::stdout().is_terminal()),
        "cannot ask for confirmation without a terminal: pass --dry-run, and then run the printed command with --yes"
    );

    let cluster = session.cluster(name).await?;
    let secrets = inputs::secrets(session, &cluster).await?;
    words.extend(secrets.identity_flag());

    let given_image = Some(flags.text("image")).filter(|image| !image.is_empty());
    let mut suggested = format!("{name} {}", session.shell_flags());
    suggested.extend(given_image.iter().map(|image| format!(" --image={}", shell_word(image))));
    let image = match given_image {
        Some(image) => image,
        None => inputs::image(session, &cluster).await?,
    };

    let members = inputs::members(session, name).await?;
    let pod = undo::pod(&cluster, &image, &members, &secrets);
    let request = Request { cluster: name, image, words, suggested, may_write, asks };

    workspace::wait_for_turn(session, name).await?;
    let interrupted = interruption()?;
    let mut workspace = Workspace::create(session, &pod).await?;
    let result = tokio::select! {
        result = async {
            workspace.start(&undo::volume(&cluster)).await?;
            request.execute(session, &mut workspace).await
        } => result,
        () = interrupted => Err(anyhow::anyhow!("interrupted{}", request.consequence())),
    };

    workspace.close().await;
    std::process::exit(result?)
}

impl Request<'_> {
    async fn execute(&self, session: &Session, workspace: &mut Workspace<'_>) -> anyhow::Result<i32> {
        let Self { cluster, image, .. } = self;
        let exec = Exec { session, pod: names::undo(cluster) };

        match exec.readiness().await? {
            Readiness::Ready => {}
            Readiness::OldImage => anyhow::bail!("the image {image} has no `etcdctl undo`: {IMAGE_ADVICE}"),
            Readiness::NoAccess => anyhow::bail!(
                "etcdctl cannot use {cluster}: check `kubectl etcd status {cluster} {}`, and that no NetworkPolicy keeps \
                 pods with the label {} from port {}. If authentication is enabled, spec.auth must be set",
                session.shell_flags(),
                names::UNDO,
                names::CLIENT_PORT
            ),
        }

        // etcdctl may save snapshots. While their number is unknown, the PVC is kept.
        workspace.snapshots = None;
        let lost = |cause| anyhow::anyhow!("lost contact with etcdctl ({cause}){}", self.consequence());
        let ending = exec.etcdctl(&self.words, &self.suggested, self.asks).await.map_err(lost)?;

        workspace.snapshots = Some(ending.snapshots);
        Ok(ending.code)
    }

    /// Says what follows if etcdctl was not seen to end.
    fn consequence(&self) -> &'static str {
        match self.may_write {
            true => ". A confirmed undo may be partly written. To complete it, run the command again",
            false => "",
        }
    }
}

/// Also completes when the terminal is closed. Under `nohup`, stdin is no terminal, and that signal stays ignored.
fn interruption() -> std::io::Result<impl Future<Output = ()>> {
    let interrupted = follow::interruption()?;
    let mut hangup = std::io::stdin().is_terminal().then(|| signal(SignalKind::hangup())).transpose()?;

    Ok(async move {
        tokio::select! {
            () = interrupted => {}
            Some(()) = async { hangup.as_mut()?.recv().await } => {}
        }
    })
}
