//! Acts on damage that a running member finds in its own files.
//!
//! | Damage | What the member does |
//! |---|---|
//! | A page | [`member::health`] decides on quarantine. Meanwhile the member prepares a sound database, and then asks for a restart, which installs it ([`member::repair`]) |
//! | Data that differ from a quorum's | It is quarantined, and not repaired ([`super::divergence`]) |
//! | A WAL segment | Nothing is lost yet. The member starts a new segment, saves a Raft snapshot in it, and takes the damaged one out of the WAL |
//!
//! No failure here stops the member.
//!
//! On a damaged member that is not quarantined, a read that needs the page fails with `Unavailable`, and a watch
//! that needs it is cancelled after 10 seconds.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::Duration;

use datadir::admission::{REGROW, REPLACE};
use datadir::repair::{Need, Repair, kept};
use member::health::{self, Cause, PeerHealth, State};
use member::repair::{Attempt, DatabaseRepair, Facts, Retry, Step};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use types::MemberId;
use wal::SegmentName;

use crate::config::auth_token;
use crate::driver::Input;
use crate::driver::apply_thread::ApplyWork;
use crate::driver::log_thread::LogWork;
use crate::log;
use crate::node::Node;
use crate::node::damage::{ask_peers, cause};
use crate::options::Options;
use crate::polling;
use crate::repair::RemoteSources;
use crate::security::Security;

/// How often the member looks for reported damage and, while there is some, asks its peers for their health.
const INTERVAL: Duration = Duration::from_millis(500);
/// The free disk space that a second database must leave for the running member.
pub(super) const MIN_FREE_BYTES: u64 = 256 << 20;
/// How many times the member looks for a Raft snapshot that it has asked for.
const SNAPSHOT_POLLS: u32 = 60;
/// How often the member lists the files that repairs have kept.
const KEPT_FILES_INTERVAL: Duration = Duration::from_secs(60);
/// No kept file expires this soon after a start, when the clock may still be wrong.
const EXPIRY_DELAY: Duration = Duration::from_secs(3600);

/// Runs for the life of the member.
pub(super) async fn watch(node: Node, settings: Options) {
    let settings = Arc::new(settings);
    if node.progress().health.is_enabled() {
        tokio::join!(
            set_state(&node),
            repair_database(&node, &settings),
            repair_wal(&node, &settings),
            watch_kept_files(&node, &settings)
        );
    } else {
        tokio::join!(set_state(&node), watch_kept_files(&node, &settings));
    }
}

/// Keeps the member's state up to date, and transfers leadership while it is quarantined.
async fn set_state(node: &Node) {
    let (shared, mut before) = (&node.progress().health, State::Sound);
    let mut rounds = health::Rounds::default();
    loop {
        shared.forget_silent_rival(node.request_timeout());
        let rival = shared.rival();
        let state = match cause(node) {
            _ if rival.is_some() => State::Quarantined,
            None => State::Sound,
            Some(_) if !shared.is_enabled() => State::Degraded,
            Some(cause) => {
                if before == State::Sound {
                    // Asking the peers may take a while, and writes must be checked from now on.
                    shared.judge(State::Degraded);
                }
                let successors = node.progress().successors();
                let voters = node.shared().cluster().voters().map(|voter| voter.id).collect();
                let decision = rounds.decide(&cause, voters, &ask_peers(node).await, &successors);
                if let Some(successor) = decision.successor {
                    // A closed queue means that the member is stopping.
                    let _ = node.parts().common.to_raft.send(Input::TransferLeader(successor));
                }
                decision.state
            }
        };
        shared.judge(state);
        if std::mem::replace(&mut before, state) != state {
            match rival {
                Some(leader) => log_rival(leader),
                None => log_state(state, shared.outvoted_by().is_some()),
            }
        }
        polling::pause(INTERVAL).await;
    }
}

fn log_rival(leader: MemberId) {
    let message = format!(
        "this member is quarantined: it knows no other voter, but other members with its cluster ID know another leader, so it was \
         emptied, restored or reverted without them. To keep this member's data, stop those members, {REGROW}. To keep their \
         data, replace this member, which needs a quorum of them: {REPLACE}"
    );
    log::error!(&message, "reason-code" => "unknown-members", "remote-member-id" => leader);
}

fn log_state(state: State, is_outvoted: bool) {
    match state {
        State::Sound => log::info!("this member serves all its data again"),
        State::Degraded => log::warn!(
            "this member keeps serving its undamaged data, because the other members are not a sound quorum or \
             --self-repair is off"
        ),
        State::Quarantined => log::error!(
            "this member is quarantined: it serves no data while the reason lasts",
            "reason" => if is_outvoted { "its data differ from those of a quorum" } else { "a page is damaged" }
        ),
    }
}

/// Waits for damage to the database, prepares a sound one, and asks for the restart that installs it.
async fn repair_database(node: &Node, settings: &Arc<Options>) {
    let mut repair = DatabaseRepair::default();

    loop {
        let cause = cause(node);
        let facts = Facts {
            now: node.clock().now(),
            cause: cause.as_ref(),
            state: node.progress().health.state(),
            applied: node.progress().applied.load(Acquire),
            would_be_refused: node.parts().has_unknown_members.load(Relaxed)
                || node.progress().health.rival().is_some(),
            has_leader: node.progress().leader().0 != 0,
        };
        let step = repair.step(facts);
        node.parts().is_repairing.store(step != Step::Idle, Relaxed);

        match step {
            Step::Idle => polling::pause(INTERVAL).await,
            Step::Prepare => match prepare(node, settings, &repair).await {
                Ok((attempt, index)) => repair.prepared(attempt, index),
                Err(reason) => report_failure(node, &mut repair, reason),
            },
            Step::AwaitApplied(index) => {
                if node.wait_applied(index).await.is_err() {
                    sleep(INTERVAL).await;
                }
            }
            Step::Cancel => cancel(node, settings).await,
            // The preparation can take minutes, so the files are checked again.
            Step::Restart { index } => match check_key_files(node).await {
                Ok(()) => {
                    log::warn!("prepared a sound database; the next start of this member installs it", "index" => index);
                    return node.parts().repair_prepared.notify_one();
                }
                Err(reason) => {
                    cancel(node, settings).await;
                    report_failure(node, &mut repair, reason);
                }
            },
        }
    }
}

fn report_failure(node: &Node, repair: &mut DatabaseRepair, reason: String) {
    let delay = repair.failed(node.clock().now());
    log::error!("failed to repair the database; will retry", "reason" => reason, "retry-interval" => delay);
}

/// Deletes the prepared database. If that fails, the next start checks it like any other.
async fn cancel(node: &Node, settings: &Arc<Options>) {
    let _ = with_repair(node, settings, |repair| {
        repair.cancel();
        Ok(())
    })
    .await;
}

async fn prepare(
    node: &Node,
    settings: &Arc<Options>,
    repair: &DatabaseRepair,
) -> Result<(Attempt, u64), String> {
    check_key_files(node).await?;
    check_free_space(node, settings).await?;
    check_free_memory(node, settings).await?;
    let (cluster, peers) = (node.shared().cluster(), ask_peers(node).await);
    // Followers come first, to spare the leader.
    let mut sound: Vec<_> =
        cluster.members().filter(|member| peers.contains(&(member.id, PeerHealth::Sound))).collect();
    sound.sort_by_key(|member| member.id == node.progress().leader());
    let need = Need {
        cause: Cause::Pages,
        ids: wal::Metadata { member: node.id(), cluster: node.cluster_id() },
        applied: node.backend().consistent_position(),
        peer_urls: sound.iter().flat_map(|member| member.peer_urls.clone()).collect(),
    };
    // The repair reads the applied entries from the WAL, which may not have the last ones yet.
    while !node.backend().is_durable_in_wal(need.applied.index) {
        sleep(INTERVAL).await;
    }
    // Candidates are compared with this state, so its pages must be verified again when they are read.
    node.backend().release_resident();
    let state = node.backend().committed_state();
    let attempt = repair.attempt(node.progress().health.state(), cluster.members().count());
    let work = move |repair: Repair<'_>| {
        repair.perform(attempt, &need, &state).map_err(|refusal| refusal.to_string())
    };
    Ok((attempt, with_repair(node, settings, work).await?))
}

/// A start reads the certificates and keys again. A running member does not need those files, so they may be gone.
async fn check_key_files(node: &Node) -> Result<(), String> {
    let config = node.parts().config.clone();
    let check = move || {
        Security::new(&config).and_then(|security| security.of_peers()).map_err(|error| error.to_string())?;
        let ttl = Duration::from_secs(config.auth_token_ttl_seconds);
        auth_token::token_options(&config.auth_token, ttl).map(drop).map_err(|error| error.to_string())
    };
    let checked = tokio::task::spawn_blocking(check).await.map_err(|error| error.to_string())?;
    checked.map_err(|reason| format!("the member could not start again: {reason}"))
}

/// A full disk would stop the member, which still works.
async fn check_free_space(node: &Node, settings: &Arc<Options>) -> Result<(), String> {
    let needed = node.backend().size_bytes() + MIN_FREE_BYTES;
    let check = move |repair: Repair<'_>| {
        repair.check_limit().map_err(|refusal| refusal.to_string())?;
        match kept::ensure_free_space(&repair.options.snap_dir(), needed) {
            true => Ok(()),
            false => Err(format!("the repair needs {} of free disk space", gotext::size(needed))),
        }
    };
    with_repair(node, settings, check).await
}

/// Reports the files of earlier repairs, and deletes the expired ones unless the member is damaged again.
async fn watch_kept_files(node: &Node, settings: &Options) {
    let started = Instant::now();
    loop {
        let may_expire =
            node.progress().health.is_enabled() && cause(node).is_none() && started.elapsed() >= EXPIRY_DELAY;
        let now = node.parts().common.clock.unix();
        let dirs = [settings.bootstrap.snap_dir(), settings.bootstrap.wal_dir()];
        let measure = move || {
            if may_expire {
                dirs.iter().for_each(|dir| kept::expire(dir, now));
            }
            dirs.iter().map(|dir| kept::size_bytes(dir)).sum::<u64>()
        };

        if let Ok(bytes) = tokio::task::spawn_blocking(measure).await {
            node.metrics().kept_damaged_bytes.set_count(bytes);
        }
        sleep(KEPT_FILES_INTERVAL).await;
    }
}

/// A repair builds a second key index, which must not get the member killed.
async fn check_free_memory(node: &Node, settings: &Options) -> Result<(), String> {
    let Some(shares) = settings.memory else { return Ok(()) };
    let store = node.parts().store.clone();
    let measured = tokio::task::spawn_blocking(move || store.index_memory() as u64).await;
    match measured.map_err(|error| error.to_string())? > shares.index_warning_bytes() / 2 {
        true => Err(
            "a second key index does not fit into the memory limit. A restart needs only one, but the member starts only \
             if it can be repaired. Restart it only if a repair source exists: a sound retcd peer, a complete WAL or \
             the backup archive"
                .to_owned(),
        ),
        false => Ok(()),
    }
}

/// Waits for damage to the WAL, and takes the damaged segments out of it.
async fn repair_wal(node: &Node, settings: &Arc<Options>) {
    let (mut retry, mut damaged, mut repaired) = (Retry::default(), None, None);
    loop {
        polling::pause(INTERVAL).await;
        damaged = damaged.max(node.progress().health.take_damaged_segment());
        // The database must be able to stand in for the entries.
        let is_due = damaged > repaired && retry.is_due(node.clock().now()) && cause(node).is_none();
        let Some(segment) = damaged.filter(|_| is_due) else { continue };
        match retire(node, settings, segment).await {
            Ok(repairs) => {
                (retry, repaired) = (Retry::default(), damaged);
                node.metrics().self_repairs.set(repairs);
                node.metrics().wal_damaged_segments.set(0);
                log::warn!("took a damaged file out of the WAL; a Raft snapshot covers its entries. Check the disk of this member",
                    "damaged-file" => segment.file_name() + ".damaged");
            }
            Err(reason) => {
                let delay = retry.failed(node.clock().now());
                log::error!("failed to repair the WAL; will retry", "reason" => reason, "retry-interval" => delay);
            }
        }
    }
}

/// Makes `segment` unnecessary for a start, and takes it out of the WAL. Returns the number of repairs.
async fn retire(node: &Node, settings: &Arc<Options>, segment: SegmentName) -> Result<u64, String> {
    fn text(error: impl std::fmt::Display) -> String {
        error.to_string()
    }
    with_repair(node, settings, |repair| repair.check_limit().map_err(text)).await?;
    // Without a quorum, fail before the WAL gets another segment.
    node.propose_barrier().await.map_err(text)?;
    let (common, (answer, started)) = (&node.parts().common, oneshot::channel());
    // A closed queue means that the member is stopping, which the next step reports.
    let _ = common.to_log.send(LogWork::StartSegment(answer));
    let first_index = started.await.map_err(text)?.first_index;
    for _ in 0..SNAPSHOT_POLLS {
        let _ = common.to_apply.send(ApplyWork::WantSnapshot);
        node.propose_barrier().await.map_err(text)?;
        sleep(INTERVAL).await;
        let retired = with_repair(node, settings, move |repair| {
            let (disk, dir) = (&**repair.disk, repair.options.wal_dir());
            // This fails as long as the search for the newest snapshot reaches the damaged segment.
            let newest = wal::newest_valid_snapshot(disk, &dir, |_| true).ok().flatten();
            if newest.is_none_or(|newest| newest.position.index < first_index) {
                return Ok(None);
            }
            wal::set_aside_through(disk, &dir, segment).map_err(text)?;
            repair.count().map(Some).map_err(text)
        });
        if let Some(repairs) = retired.await? {
            return Ok(repairs);
        }
    }
    Err("no Raft snapshot was saved in time".to_owned())
}

/// Runs `work` on a thread of its own. A stopping member does not wait for it, because it may take minutes.
async fn with_repair<T: Send + 'static>(
    node: &Node,
    settings: &Arc<Options>,
    work: impl FnOnce(Repair<'_>) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (common, client, settings) = (&node.parts().common, node.parts().client.clone(), settings.clone());
    let (disk, clock, (answer, answered)) = (common.disk.clone(), common.clock.clone(), oneshot::channel());
    let run = move || {
        let sources = RemoteSources::new(&client, settings.backup.clone(), Duration::ZERO);
        let (options, integrity) = (&settings.bootstrap, settings.integrity);
        let repair = Repair { disk: &disk, clock: &*clock, options, integrity, sources: &sources };
        // The member may have stopped.
        let _ = answer.send(work(repair));
    };
    std::thread::Builder::new().name("repair".to_owned()).spawn(run).map_err(|error| error.to_string())?;
    answered.await.map_err(|error| error.to_string())?
}
