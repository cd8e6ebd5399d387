//! The state shared by all parts of a run: virtual time, the event queue, the random generator, the network and the
//! oracle.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::Shared;
use bytes::Bytes;
use env::{Random, SeededRandom};
use types::{ClusterId, CompatVersion, MemberId};

use crate::bugs::Bug;
use crate::coverage::Coverage;
use crate::failover::Failover;
use crate::node::{Action, Answer, Request};
use crate::oracle::{CheckResult, Oracle};
use crate::profile::{MS, Profile, SECOND};
use crate::random::Draw;
use crate::run::Options;
use crate::stalls::Stalls;
use crate::trace::{Trace, digest};

/// An event that is scheduled for a point in virtual time.
#[derive(Debug)]
pub(crate) enum Event {
    /// An action on the node in `slot`. The node's epoch increases whenever it stops, and the action is dropped if
    /// `epoch` is no longer current.
    Node {
        slot: usize,
        epoch: u64,
        action: Action,
    },
    /// A message arrives at a node, even if the node has restarted since the message was sent.
    Deliver {
        from: usize,
        to: usize,
        packet: Packet,
    },
    /// A client's request arrives at a node.
    Request {
        slot: usize,
        request: Request,
    },
    /// A response arrives at a client.
    Answer {
        client: usize,
        op: u64,
        answer: Answer,
    },
    Client(usize),
    /// A client's request times out.
    Timeout {
        client: usize,
        op: u64,
    },
    /// A watcher polls its stream.
    Watcher(usize),
    Operator,
    /// The operator starts members that were added and stops members that were removed.
    SyncNodes,
    Start(usize),
    Fault,
    Repair(crate::faults::Repair),
    /// The transport of the node in `slot` reports that a peer is down.
    PeerDown {
        slot: usize,
        peer: MemberId,
    },
    /// Some followers are told that their leader is down.
    FalseReports,
    /// A WAL stalls.
    Stall,
    /// The operator takes a backup, or restores one.
    Backup,
    /// The operator restarts a member so that it emulates a different etcd release.
    Release,
    /// A member's files are damaged.
    Damage,
    /// The next step of an episodic run.
    Episode,
    /// The node in this slot acknowledged a write a moment ago.
    Acknowledged(usize),
    Compare,
    FaultsEnd,
    /// Checks whether the cluster is idle, so that time can be skipped.
    IdleCheck,
}

impl Event {
    /// Returns whether the event is periodic and has no effect while the cluster is idle.
    fn repeats(&self) -> bool {
        match self {
            Self::Node { action, .. } => action.repeats(),
            Self::Deliver { packet, .. } => packet.is_heartbeat,
            Self::Watcher(_) | Self::Compare => true,
            _ => false,
        }
    }
}

/// An encoded message between nodes.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) bytes: Bytes,
    /// The sender's cluster ID.
    pub(crate) cluster: ClusterId,
    /// Whether this is a heartbeat or a heartbeat response.
    pub(crate) is_heartbeat: bool,
    /// The database file that accompanies a snapshot message.
    pub(crate) db: Option<Rc<Vec<u8>>>,
}

/// The information that other members can query from a running member.
pub(crate) struct Contact {
    pub(crate) slot: usize,
    pub(crate) release: CompatVersion,
    pub(crate) shared: Arc<Shared>,
    pub(crate) space: server::space::Settings,
    pub(crate) backend: backend::Backend,
    /// Whether the member knows that its hash differs from a quorum's.
    pub(crate) is_outvoted: bool,
}

/// An entry of the event queue. The event is boxed, because the heap moves its entries.
struct Queued {
    at: u64,
    number: u64,
    event: Box<Event>,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// Counters of what happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub events: u64,
    pub answers: u64,
    pub crashes: u64,
    pub snapshots: u64,
    /// Membership changes that were applied.
    pub reconfigurations: u64,
    pub elections: u64,
    /// Elections that a member won after it was told that the previous leader was down.
    pub early_elections: u64,
    /// Reports that a leader is down, made without regard to whether it is.
    pub false_reports: u64,
    /// Batches of entries that were applied before they were durable in the local WAL.
    pub applied_ahead: u64,
    /// Crashes of a member that had applied entries that were not durable in its WAL.
    pub crashes_ahead: u64,
    /// Requests that a member refused because its WAL was stalled.
    pub stall_refusals: u64,
    /// Leases that a leader renewed while it had committed entries left to apply.
    pub early_renewals: u64,
    /// Leadership transfers that a leader started because of its slow disk.
    pub slow_disk_transfers: u64,
    /// Leadership transfers that a leader started because another member had a higher priority.
    pub priority_transfers: u64,
    /// Events delivered to watchers.
    pub watched: u64,
    /// Leases that expired.
    pub expiries: u64,
    pub compactions: u64,
    /// Compactions that space recovery proposed.
    pub space_recoveries: u64,
    /// Restores of the whole cluster from a backup.
    pub restores: u64,
    /// The number of times that a running cluster refused to admit a member that was restored from a backup by mistake.
    pub kept_out: u64,
    /// The number of times that a member was restarted to emulate a different etcd release.
    pub releases: u64,
    /// Comparisons of a prefix quota's counts with a full scan.
    pub quota_checks: u64,
    /// Transactions that changed a key under a prefix quota. This counter and the next four add up all members.
    pub quota_txns: u64,
    /// Deletions of several keys, of which at least one was under a prefix quota.
    pub quota_range_deletes: u64,
    /// Expired leases that had a key under a prefix quota.
    pub quota_expiries: u64,
    /// Starts of a member whose database held prefix quota rules.
    pub quota_restarts: u64,
    /// Installed snapshots that held prefix quota rules.
    pub quota_snapshots: u64,
    /// The number of times that a member's files were damaged. Some damage hits only unused bytes.
    pub damages: u64,
    /// The number of times that a running member quarantined itself.
    pub quarantines: u64,
    /// The number of times that a member repaired itself.
    pub repairs: u64,
    /// The repairs that replaced the WAL too.
    pub wal_replacements: u64,
    /// How often each rare combination of events was reached.
    pub coverage: Coverage,
}

impl Stats {
    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.answers += other.answers;
        self.crashes += other.crashes;
        self.snapshots += other.snapshots;
        self.reconfigurations += other.reconfigurations;
        self.elections += other.elections;
        self.early_elections += other.early_elections;
        self.false_reports += other.false_reports;
        self.applied_ahead += other.applied_ahead;
        self.crashes_ahead += other.crashes_ahead;
        self.stall_refusals += other.stall_refusals;
        self.early_renewals += other.early_renewals;
        self.slow_disk_transfers += other.slow_disk_transfers;
        self.priority_transfers += other.priority_transfers;
        self.watched += other.watched;
        self.expiries += other.expiries;
        self.compactions += other.compactions;
        self.space_recoveries += other.space_recoveries;
        self.restores += other.restores;
        self.kept_out += other.kept_out;
        self.releases += other.releases;
        self.quota_checks += other.quota_checks;
        self.quota_txns += other.quota_txns;
        self.quota_range_deletes += other.quota_range_deletes;
        self.quota_expiries += other.quota_expiries;
        self.quota_restarts += other.quota_restarts;
        self.quota_snapshots += other.quota_snapshots;
        self.damages += other.damages;
        self.quarantines += other.quarantines;
        self.repairs += other.repairs;
        self.wal_replacements += other.wal_replacements;
        self.coverage.add(&other.coverage);
    }
}

/// The state shared by all parts of a run.
pub(crate) struct Context {
    pub(crate) now: u64,
    /// Virtual time 0, for APIs that take an `Instant`. Only differences between instants are meaningful.
    began: Instant,
    queue: BinaryHeap<Reverse<Queued>>,
    numbers: u64,
    pub(crate) random: SeededRandom,
    pub(crate) trace: Trace,
    pub(crate) profile: Profile,
    pub(crate) bug: Option<Bug>,
    pub(crate) oracle: Oracle,
    pub(crate) failure: Option<String>,
    pub(crate) stats: Stats,
    pub(crate) network: Network,
    pub(crate) failover: Failover,
    /// The random generator for damage and repair.
    pub(crate) damage: SeededRandom,
    pub(crate) stalls: Stalls,
    /// Maps each member ID to the slot of its node, which is an index into the list of nodes.
    pub(crate) slots: BTreeMap<u64, usize>,
    /// The members whose removal the operator has requested. A request may take effect long after it has timed out.
    pub(crate) leaving: BTreeSet<MemberId>,
    /// The running members, by ID.
    pub(crate) contacts: BTreeMap<MemberId, Contact>,
    /// The idle time that was skipped, in microseconds.
    pub(crate) skipped_micros: u64,
}

/// The links between nodes.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The links (from, to) that drop all messages.
    pub(crate) blocked: BTreeSet<(usize, usize)>,
    /// The additional message loss, per million messages, while a `Loss` fault is active.
    pub(crate) burst_loss: u64,
    /// The maximum additional message delay while a `Delay` fault is active, in microseconds.
    pub(crate) burst_delay: u64,
}

impl Network {
    /// Returns whether the link between two nodes works in both directions.
    pub(crate) fn connects(&self, one: usize, other: usize) -> bool {
        !self.blocked.contains(&(one, other)) && !self.blocked.contains(&(other, one))
    }

    /// Returns whether a burst of message loss or delay is in progress.
    pub(crate) fn is_bursting(&self) -> bool {
        self.burst_loss > 0 || self.burst_delay > 0
    }
}

impl Context {
    pub(crate) fn new(seed: u64, trace: Trace, options: Options) -> Self {
        let mut random = SeededRandom::new(seed);
        let mut profile = Profile::draw(&mut random);
        profile.prefix_quotas = crate::prefix_quotas::is_enabled(seed);
        profile.forwarding = seed % 4 < 2;
        if crate::profile::is_read_race(seed) {
            profile.focus_on_read_races();
        }
        if options.reconfigure {
            profile.reconfigure_every = random.between(200, 600) * MS * profile.time_scale;
        }
        crate::damage::enable(&mut profile, seed, options.damage);
        if !options.reconfigure {
            crate::episodes::enable(&mut profile, seed);
        }
        options.without.apply(&mut profile);
        Self {
            now: 0,
            began: Instant::now(),
            queue: BinaryHeap::new(),
            numbers: 0,
            random,
            trace,
            failover: Failover::draw(seed, profile.fast_failover),
            damage: crate::damage::random(seed),
            stalls: Stalls::draw(seed, profile.apply_ahead),
            profile,
            bug: options.bug,
            oracle: Oracle::new(),
            failure: None,
            stats: Stats::default(),
            network: Network::default(),
            slots: BTreeMap::new(),
            leaving: BTreeSet::new(),
            contacts: BTreeMap::new(),
            skipped_micros: 0,
        }
    }

    /// Converts a virtual time to an `Instant`.
    pub(crate) fn instant(&self, at: u64) -> Instant {
        self.began + Duration::from_micros(at)
    }

    /// Schedules an event `delay` microseconds from now.
    pub(crate) fn after(&mut self, delay: u64, event: Event) {
        self.numbers += 1;
        self.queue.push(Reverse(Queued {
            at: self.now + delay,
            number: self.numbers,
            event: Box::new(event),
        }));
    }

    /// Removes the next event from the queue and advances virtual time to it.
    pub(crate) fn next(&mut self) -> Option<Event> {
        let Reverse(queued) = self.queue.pop()?;
        self.now = queued.at;
        Some(*queued.event)
    }

    /// Returns the time of the next event that is not periodic.
    pub(crate) fn next_one_off_event(&self) -> u64 {
        let one_offs = self.queue.iter().filter(|Reverse(queued)| !queued.event.repeats());
        one_offs.map(|Reverse(queued)| queued.at).fold(self.profile.end, u64::min)
    }

    /// Advances virtual time, and postpones all periodic events by the same amount.
    pub(crate) fn skip_time(&mut self, by: u64) {
        if by == 0 {
            return;
        }
        self.note("rest", &[by], || format!("{} s", by / SECOND));
        let mut queue = std::mem::take(&mut self.queue).into_vec();
        for Reverse(queued) in queue.iter_mut().filter(|Reverse(queued)| queued.event.repeats()) {
            queued.at += by;
        }
        self.queue = queue.into();
        self.now += by;
        self.skipped_micros += by;
    }

    /// Closes all connections, which drops the messages, requests and responses in flight.
    pub(crate) fn close_connections(&mut self) {
        self.queue.retain(|Reverse(queued)| {
            !matches!(*queued.event, Event::Deliver { .. } | Event::Request { .. } | Event::Answer { .. })
        });
    }

    /// Returns the member with this ID, if it is running and the node in `slot` can reach it.
    pub(crate) fn contact(&self, slot: usize, id: MemberId) -> Option<&Contact> {
        let contact = self.contacts.get(&id)?;
        self.network.connects(slot, contact.slot).then_some(contact)
    }

    /// Ends the run with a finding (the description of a failed check). Only the first finding is kept.
    pub(crate) fn fail(&mut self, finding: String) {
        if self.failure.is_none() {
            self.note("FINDING", &[], || finding.clone());
            self.failure = Some(finding);
        }
    }

    /// Ends the run if a check failed.
    pub(crate) fn check(&mut self, result: CheckResult) {
        if let Err(finding) = result {
            self.fail(finding);
        }
    }

    pub(crate) fn note(&mut self, what: &'static str, numbers: &[u64], text: impl FnOnce() -> String) {
        self.trace.note(self.now, what, numbers, text);
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Returns the bug to plant in the rules of the `member` crate.
    pub(crate) fn rule_bug(&self) -> consensus::Injected<member::RuleBug> {
        match self.bug {
            Some(Bug::Rule(bug)) => consensus::Injected::new(bug),
            _ => consensus::Injected::NONE,
        }
    }

    /// Returns whether the run is still in the phase in which faults are injected.
    pub(crate) fn in_fault_phase(&self) -> bool {
        self.now < self.profile.faults_until
    }

    /// Returns a random number in `low..=high`.
    pub(crate) fn draw(&mut self, (low, high): (u64, u64)) -> u64 {
        self.random.between(low, high)
    }

    /// Sends a packet from one node to another, and returns false if it is lost. If `may_duplicate` is set, the network
    /// may deliver it twice.
    pub(crate) fn send(&mut self, from: usize, to: usize, packet: Packet, may_duplicate: bool) -> bool {
        let has_faults = self.in_fault_phase();
        let loss = if has_faults { self.profile.loss + self.network.burst_loss } else { 0 };
        let lost = self.network.blocked.contains(&(from, to)) || self.random.per_million(loss);
        let about = digest(&packet.bytes);
        self.note(if lost { "lost" } else { "send" }, &[from as u64, to as u64, about], || {
            format!("n{from} -> n{to} {}", describe(&packet.bytes))
        });
        if lost {
            return false;
        }
        let duplicated = may_duplicate && has_faults && self.random.per_million(self.profile.duplication);
        for _ in 0..=usize::from(duplicated) {
            let mut delay = self.draw(self.profile.latency);
            if has_faults && self.network.burst_delay > 0 {
                delay += self.random.below(self.network.burst_delay);
            }
            if let Some(db) = &packet.db {
                delay += 5 * MS + db.len() as u64 / 100;
                if has_faults && self.random.percent(10) {
                    delay += self.random.below(2 * SECOND);
                }
            }
            self.after(delay, Event::Deliver { from, to, packet: packet.clone() });
        }
        true
    }
}

/// Formats a Raft message for the trace.
fn describe(bytes: &Bytes) -> String {
    use prost::Message;
    match proto::raftpb::Message::decode(bytes.clone()) {
        Ok(message) => format!(
            "{:?} term {} log {}/{} commit {} entries {} reject {}",
            message.r#type(),
            message.term(),
            message.index(),
            message.log_term(),
            message.commit(),
            message.entries.len(),
            message.reject(),
        ),
        Err(error) => error.to_string(),
    }
}
