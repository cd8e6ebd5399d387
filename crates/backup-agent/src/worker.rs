//! The worker thread: it opens the archive, runs the shipper, and limits the time that the shutdown takes.

use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backup::store::{Missing, OpenError, Store, display_url};
use parking_lot::Mutex;
use telemetry::log;
use tokio::sync::watch;

use crate::Host;
use crate::baseline::Baseline;
use crate::clock_check::ClockCheck;
use crate::destination::{Destination, DestinationError};
use crate::entry_times::Sampler;
use crate::full_backup::FullUploader;
use crate::holder_link::HolderLink;
use crate::renewals::Renewals;
use crate::rpc::ArchiveHandler;
use crate::scratch_restore::ScratchRestore;
use crate::shipper::Shipping;
use crate::status::{Operation, Reporter};
use crate::tap::Tap;
use crate::{MemberSetup, Settings, SettingsError};

/// The interval between two attempts to open the archive.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long the upload of the last entries may take when the member stops.
const LAST_ENTRIES_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping member waits for its unfinished uploads to be aborted.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the archive cannot be opened.
#[derive(Debug, thiserror::Error)]
enum CannotOpen {
    #[error("{0}. Until then this member uploads nothing, so that no backup lacks its encryption")]
    Refused(String),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Destination(#[from] DestinationError),
    #[error(
        "this member was restored with --inspect, so it writes to no archive. Start it without --backup-url, and without \
         ETCD_BACKUP_URL in its environment"
    )]
    Inspection,
    #[error("cannot tell whether this member was restored with --inspect: {}", types::os_reason(.0))]
    Disk(#[from] std::io::Error),
    #[error("--backup-url: {0}")]
    Panic(#[from] tokio::task::JoinError),
}

/// The state that is moved to the worker thread.
pub struct Worker {
    pub reporter: Reporter,
    pub tap: Tap,
    pub host: Arc<dyn Host>,
    /// The handler of RPCs that need the archive. It is set once the archive is open.
    pub handler: Arc<OnceLock<Arc<ArchiveHandler>>>,
    baseline: Arc<Baseline>,
    settings: Settings,
    setup: MemberSetup,
    stopping: watch::Receiver<bool>,
}

impl Worker {
    pub fn new(
        settings: Settings,
        setup: MemberSetup,
        host: Arc<dyn Host>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let reporter = Reporter::new(host.clone(), &display_url(&settings.url));
        host.metrics().backup_interval.with([]).set_count(settings.interval.as_secs_f64().ceil() as u64);
        if settings.cannot_verify {
            reporter.report_error(Operation::Settings, &SettingsError::Unreadable.to_string());
        }

        let baseline =
            Baseline::at_start(host.disk().clone(), &setup.member_dir, setup.store.backend().clone());
        let tap = Tap::new(
            setup.store.clone(),
            host.clocks().clone(),
            settings.spool_bytes,
            host.recovered_index(),
        );
        tap.open();

        Self {
            baseline: Arc::new(baseline),
            reporter,
            tap,
            host,
            handler: Arc::default(),
            settings,
            setup,
            stopping,
        }
    }

    /// Runs until shortly after the member has applied its last entry.
    pub async fn run(self) {
        let baseline = self.baseline.clone();
        baseline.save();
        let sampler = Sampler::start(
            self.setup.store.backend().clone(),
            self.host.clone(),
            self.tap.clone(),
            self.reporter.clone(),
            &self.setup.member_dir,
        );

        let mut stopping = self.stopping.clone();
        let closing = watch::Sender::new(false);
        let stop_deadline = async move {
            // An error means that the agent was dropped, which is also a reason to stop.
            let _ = stopping.wait_for(|is_stopping| *is_stopping).await;
            tokio::time::sleep(LAST_ENTRIES_TIMEOUT).await;
        };
        tokio::select! {
            () = self.ship(&sampler, closing.clone()) => {}
            () = stop_deadline => log::warn!("timed out uploading the last log entries to the backup archive while stopping"),
        }
        sampler.finish();

        // Abort unfinished multipart uploads, because the storage provider charges for their parts until they are
        // aborted.
        closing.send_replace(true);
        let _ = tokio::time::timeout(ABORT_TIMEOUT, closing.closed()).await;
        baseline.save();
    }

    async fn ship(self, sampler: &Sampler, closing: watch::Sender<bool>) {
        let destination =
            Destination::new(self.host.disk().clone(), &self.setup.member_dir, &self.settings.url);
        let Some(store) = self.open(&destination).await else { return };
        self.host.clocks().watch(&store);

        let handler = self.handler.clone();
        let shipping = self.into_shipping(store, destination, closing);
        handler.get_or_init(|| Arc::new(ArchiveHandler::new(&shipping)));
        shipping.run(&sampler.times).await;
    }

    /// Builds the state of the upload loop for the open archive `store`.
    pub fn into_shipping(
        self,
        store: Store,
        destination: Destination,
        closing: watch::Sender<bool>,
    ) -> Shipping {
        let host = self.host.clone();
        let backend = self.setup.store.backend().clone();
        let options = self.settings.into_options(store);
        let full_uploader = FullUploader {
            options: options.clone(),
            backend: backend.clone(),
            clocks: host.clocks().clone(),
            destination: destination.clone(),
            baseline: self.baseline,
            closing,
        };
        Shipping {
            scratch_restore: ScratchRestore::new(
                host.clone(),
                backend.clone(),
                &self.setup.member_dir,
                options.store.clone(),
            ),
            origin_file: self.setup.member_dir.join(backup::records::ORIGIN_FILE),
            holder: HolderLink::new(host.clone()),
            renewals: Renewals::default(),
            clock_check: ClockCheck::default(),
            removed_members: backup::members::RemovedMembers::default(),
            cluster: self.setup.cluster_id,
            member: self.setup.member_id,
            name: self.setup.name,
            rules: self.setup.rules,
            tap: self.tap,
            unverified_since: None,
            has_met_other_cluster: false,
            wal_dir: self.setup.wal_dir,
            first_media_errors: Mutex::default(),
            reporter: self.reporter,
            stopping: self.stopping,
            options,
            backend,
            host,
            destination,
            full_uploader,
        }
    }

    /// Opens the archive, retrying until it succeeds. Each attempt reads the credential files again. Returns `None` if
    /// the member stops first.
    async fn open(&self, destination: &Destination) -> Option<Store> {
        let mut stopping = self.stopping.clone();
        loop {
            self.reporter.start_step("opening the archive");
            match self.try_open(destination).await {
                Ok(store) => return Some(store),
                Err(error) => self.reporter.report_error(Operation::Log, &error.to_string()),
            }
            if tokio::time::timeout(RETRY_DELAY, stopping.wait_for(|is_stopping| *is_stopping)).await.is_ok()
            {
                return None;
            }
        }
    }

    async fn try_open(&self, destination: &Destination) -> Result<Store, CannotOpen> {
        if self.host.disk().exists(&self.setup.member_dir.join(backup::records::INSPECTION_FILE))? {
            return Err(CannotOpen::Inspection);
        }
        if let Some(refusal) = &self.settings.refusal {
            return Err(CannotOpen::Refused(refusal.clone()));
        }

        // The directory of an archive that the member has used must not be created again.
        let missing = if destination.expected()?.is_some() { Missing::Refused } else { Missing::Made };
        let url = self.settings.url.clone();
        let open = move || Store::open(&url, missing, &|name| std::env::var(name).ok());

        match tokio::task::spawn_blocking(open).await? {
            Ok(store) => Ok(store),
            Err(OpenError::Directory { source, .. })
                if missing == Missing::Refused && source.kind() == ErrorKind::NotFound =>
            {
                Err(destination.missing().into())
            }
            Err(error) => Err(SettingsError::from(error).into()),
        }
    }
}
