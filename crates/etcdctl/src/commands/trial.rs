//! `trial`: connects the `trial` crate to a running member.

use std::time::Duration;

use cli::progress::{self, Progress};
use cli::{FlagSpec, Kind};
use client::proto::etcdserverpb::StatusResponse;
use client::proto::retcdpb::BackupStatusRequest;
use client::{Client, Code, Options};
use etcdutl::offline::PreparedTrial;
use tokio::runtime::Handle;
use tokio::time::timeout;
use trial::online::{self, Member, Schedule, Writer};
use trial::{Error, Verdict};

use super::doctor::require_endpoints;
use crate::failure::Failure;
use crate::session::Session;

/// A download fails if no data arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags that only the online form has.
pub static FLAGS: &[FlagSpec] = &[
    FlagSpec::new("for", Kind::Duration, "how long to follow the WAL").default("15m0s"),
    FlagSpec::new(
        "compare-every",
        Kind::Duration,
        "also compare at this interval, each time with a new snapshot (default: only at the end)",
    ),
    FlagSpec::new(
        "min-revisions",
        Kind::Uint,
        "continue past --for until this many revisions have been replayed",
    ),
];

pub async fn trial(session: &mut Session) -> Result<(), Failure> {
    let settings = session.settings()?;
    require_endpoints(&settings)?;
    let flags = session.flags();
    let schedule = Schedule {
        duration: flags.duration("for"),
        compare_every: Some(flags.duration("compare-every")).filter(|every| !every.is_zero()),
        min_revisions: flags.uint("min-revisions"),
    };

    let prepared = PreparedTrial::new(flags)?;
    let mut member = Remote {
        runtime: Handle::current(),
        options: settings.options,
        request_timeout: settings.command_timeout,
        found: None,
    };

    // The replay blocks, so this thread only drives the connection.
    let work = tokio::task::spawn_blocking(move || {
        let say = |line: &str| {
            progress::clear();
            eprintln!("{line}");
        };
        let report = online::run(&prepared.settings, schedule, &mut member, &say, &progress::show);
        prepared.finish(&report)
    });
    Ok(work.await.map_err(|error| Failure::new(Verdict::Inconclusive as i32, error))??)
}

struct Remote {
    runtime: Handle,
    options: Options,
    request_timeout: Duration,
    /// A client whose only endpoint is the owner of the WAL.
    found: Option<Client>,
}

impl Remote {
    fn client(&self) -> &Client {
        self.found.as_ref().expect("a trial begins with `find`")
    }

    /// Returns a client for `url` if the owner of the WAL answers there, and otherwise the reason.
    async fn connect(&self, url: &str, member_id: u64, cluster_id: u64) -> Result<Client, String> {
        let options = Options { endpoints: vec![url.to_owned()], ..self.options.clone() };
        let client = Client::connect(options).await.map_err(|error| error.to_string())?;
        let status =
            client.with_timeout(self.request_timeout).status().await.map_err(|error| error.to_string())?;

        let header = status.header.unwrap_or_default();
        if header.cluster_id != cluster_id {
            return Err(format!("it belongs to another cluster, {:x}", header.cluster_id));
        }
        if header.member_id != member_id {
            return Err(format!("it is another member, {:x}", header.member_id));
        }
        Ok(client)
    }
}

impl Member for Remote {
    fn find(&mut self, member_id: u64, cluster_id: u64) -> Result<(), Error> {
        let mut reasons = Vec::new();
        for url in &self.options.endpoints {
            match self.runtime.block_on(self.connect(url, member_id, cluster_id)) {
                Ok(client) => {
                    self.found = Some(client);
                    return Ok(());
                }
                Err(reason) => reasons.push(format!("{url}: {reason}")),
            }
        }
        Err(Error::Failed(format!(
            "cannot use the etcd member that writes this WAL ({}). Check --endpoints, the credentials and --source-wal-dir",
            reasons.join("; ")
        )))
    }

    fn status(&mut self) -> Result<StatusResponse, Error> {
        self.runtime
            .block_on(async { self.client().with_timeout(self.request_timeout).status().await })
            .map_err(unavailable)
    }

    fn snapshot(&mut self, file: &mut Writer<'_>) -> Result<(), Error> {
        self.runtime.block_on(async {
            let client = self.client().without_timeout();
            require_upstream(&client.with_timeout(self.request_timeout)).await?;

            let mut snapshot = unless_stalled(client.snapshot()).await?;
            let mut progress = Progress::start("saving", snapshot.size_bytes());

            while let Some(piece) = unless_stalled(snapshot.next()).await? {
                file.append(&piece)?;
                progress.advance(piece.len() as u64);
            }
            Ok(())
        })
    }
}

/// Only retcd has the backup service. Comparing retcd with itself would show nothing.
async fn require_upstream(client: &Client) -> Result<(), Error> {
    match client.call(BackupStatusRequest::default()).await {
        Err(error) if error.code() == Some(Code::Unimplemented) => Ok(()),
        Err(error) if !error.to_string().contains("ships no backups") => Err(unavailable(error)),
        _ => Err(Error::Failed(
            "this member already runs retcd: run the trial beside an etcd member".to_owned(),
        )),
    }
}

async fn unless_stalled<T>(call: impl Future<Output = Result<T, client::Error>>) -> Result<T, Error> {
    timeout(STALL_TIMEOUT, call).await.unwrap_or(Err(client::Error::DeadlineExceeded)).map_err(unavailable)
}

fn unavailable(error: client::Error) -> Error {
    Error::Unavailable(format!("a request to the member failed: {error}"))
}
