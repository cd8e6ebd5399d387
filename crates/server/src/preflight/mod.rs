//! `etcd preflight`: predicts whether retcd can take over a member, while that member keeps running.
//!
//! It runs the steps of a real start, up to the point at which the member's threads would start. The steps that write
//! work on a copy of the member's files. The peers receive only read requests.
//!
//! The warnings of those steps are captured from the server log, so no member may be running in the same process.
//!
//! Whatever fails a start is a blocker. So are these, with which a member might start: a compatibility version that
//! is not the cluster version, a downgrade in progress, a directory that is empty, damaged or holds v2 keys, an
//! expired certificate, an unusable CA file or CRL, and `--force-new-cluster`. So is a peer that does not answer,
//! belongs to another cluster, does not know this member, or runs an unsafe patch release.
//!
//! A member that fails the initial corruption check would not restart with etcd either.

mod behaviour;
mod cluster;
mod files;
mod ports;
pub mod process;
mod report;

use std::path::Path;
use std::sync::Arc;

use env::Clock;
use env::real::{RealClock, RealDisk};
use scratch::{Space, member_copy};

use crate::bootstrap::{self, Parts};
use crate::config::{Config, Notice};
use crate::memory::Shares;
use crate::repair::NoSources;
use crate::security::Security;
use crate::start::{Options, warnings};
use crate::{embed, error_chain, log};
pub use report::{Report, Stop};

/// The copy leaves at least this much space, because it may share the member's disk.
const RESERVE_BYTES: u64 = 512 << 20;
/// A copy can fail by chance, for example while the member purges its WAL or installs a snapshot.
const COPY_ATTEMPTS: usize = 3;

/// Checks a configuration. `notices` come from loading it, and `scratch_dir` is an empty private directory.
pub fn check(config: &Config, notices: &[Notice], scratch_dir: &Path, report: &mut Report) {
    let capture = log::Capture::start();
    notices.iter().for_each(Notice::write);

    if let Err(stop) = rehearse(config, &Space::new(scratch_dir, RESERVE_BYTES), report) {
        report.stop(stop);
    }
    report.add_log(&capture.records());
}

fn rehearse(config: &Config, space: &Space, report: &mut Report) -> Result<(), Stop> {
    let config = &embed::prepare(config)?;
    let options = Options::new(config)?;
    warnings::warn_of_settings(config);
    files::require_member(config)?;
    files::check_permissions(config, report);
    files::check_fault_records(config, report);
    ports::check(config, report);
    if config.force_new_cluster {
        report.block("--force-new-cluster would remove all other members: remove the flag");
    }

    // Self-signed certificates are generated in the data directory.
    files::copy_generated_certificates(config, space)?;
    let relocated = Config { data_dir: space.dir().display().to_string(), ..config.clone() };
    let security = Security::new(&relocated)
        .and_then(|security| security.of_peers())
        .map_err(|error| Stop::Blocked(error_chain(&error).replace(&relocated.data_dir, &config.data_dir)))?;

    let parts = load_copy(&options, space)?;
    report.member = Some(format!("{} ({}) in {}", config.name, parts.member_id, config.data_dir));
    if let Some(own) = parts.members.iter().find(|member| member.id == parts.member_id) {
        ports::check_advertised(config, own, report);
    }
    cluster::check_version(config, &parts, report);
    cluster::check_peers(config, &options, &parts, security, report)?;
    behaviour::describe(config, &options, report);
    Ok(())
}

/// Copies the member's files, and loads the copy as a start does.
fn load_copy(options: &Options, space: &Space) -> Result<Parts, Stop> {
    let real = &options.bootstrap;
    let copy = bootstrap::Options {
        data_dir: space.dir().join("data"),
        wal_dir: None,
        force_new_cluster: false,
        no_sync: true,
        lock_memory: false,
        defragment_from_bytes: None,
        wal_segment_bytes: 1 << 20,
        ..real.clone()
    };
    // A member with damaged files should be replaced before a migration, even if retcd could repair them.
    let mut integrity = options.integrity;
    integrity.self_repair = false;
    let settings = bootstrap::Settings {
        options: &copy,
        integrity,
        sources: &NoSources,
        memory: options.memory.map(Shares::raft),
        cores: api::cores::usable(),
    };
    let clock: Arc<dyn Clock> = Arc::new(RealClock::default());

    let mut attempts = 0;
    loop {
        attempts += 1;
        let loaded = member_copy::copy(&real.snap_dir(), &real.wal_dir(), &copy.data_dir, space)
            .map(|()| bootstrap::open(Arc::new(RealDisk), &clock, settings, None, Arc::new(|| {})));

        use bootstrap::Error::{BackendBehind, LogBehind, Wal};
        match loaded {
            Ok(Ok(parts)) => return Ok(parts),
            Ok(Err(BackendBehind { .. } | LogBehind { .. } | Wal(_)))
            | Err(scratch::Error::Wal(_) | scratch::Error::Io { .. })
                if attempts < COPY_ATTEMPTS && std::fs::remove_dir_all(&copy.data_dir).is_ok() => {}
            Ok(Err(error)) => return Err(Stop::Blocked(with_real_paths(&error_chain(&error), &copy, real))),
            Err(error @ (scratch::Error::Wal(_) | scratch::Error::Unreadable { .. })) => {
                return Err(error.into());
            }
            Err(error) => return Err(Stop::Failed(error_chain(&error))),
        }
    }
}

fn with_real_paths(text: &str, copy: &bootstrap::Options, real: &bootstrap::Options) -> String {
    text.replace(&*copy.wal_dir().to_string_lossy(), &real.wal_dir().to_string_lossy())
        .replace(&*copy.data_dir.to_string_lossy(), &real.data_dir.to_string_lossy())
}
