//! One member under a supervisor, which restarts it after each exit and reads its refusals from the server log.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::{Duration, Instant};

use interop::member::Member;
use interop::programs::{Program, oracle, subject};
use serde_json::Value;
use tls::ca::{Ca, Leaf};

use super::client::{CALL_TIMEOUT, Client, Writer};
use super::ledger::Ledger;

/// The delay of the first restart. Each further exit adds as much.
const RESTART_DELAY: Duration = Duration::from_millis(700);

/// The reason of an exit that has no reason code, because etcd exits with the same error.
pub const ETCD_ERROR: &str = "etcd-error";
/// The reason of any other exit of retcd without a reason code.
pub const UNKNOWN: &str = "unknown";
const ETCD_ERRORS: [&str; 4] = [
    "has already been bootstrapped",
    "cannot fetch cluster info from peer urls",
    "error validating peerURLs",
    "permanently removed from the cluster",
];

#[derive(Clone, Debug)]
pub struct Refusal {
    pub reason: String,
    pub override_flag: Option<String>,
    pub record: String,
    pub seen: Instant,
    pub has_exited: bool,
}

pub struct Node {
    pub member: Member,
    pub client: Client,
    pub writer: Option<Writer>,
    pub is_upstream: bool,
    /// Whether the supervisor keeps the member running.
    pub is_enabled: bool,
    /// Whether the data directory holds the data that the operator wants.
    pub is_wanted: bool,
    /// Whether no other member had served in its current run when the procedure started this one.
    pub is_started_first: bool,
    /// The latest refusal since the operator started the member, unless the member has served since.
    pub refusal: Option<Refusal>,
    pub spawned: Instant,
    number: usize,
    ledger: Ledger,
    flags: Vec<String>,
    peer_scheme: &'static str,
    log: BufReader<File>,
    partial_record: String,
    last_error: String,
    has_full_disk: bool,
    exits: u32,
    restart_at: Instant,
}

fn program(is_upstream: bool) -> Program {
    if is_upstream { oracle() } else { subject() }
}

impl Node {
    pub fn new(dir: &Path, number: usize, is_upstream: bool, ledger: Ledger) -> anyhow::Result<Self> {
        let member = Member::prepare(&program(is_upstream), &[], &dir.join(format!("n{number}")))?;
        File::create(member.log_file())?;

        Ok(Self {
            client: Client::new(member.authority(), CALL_TIMEOUT),
            log: BufReader::new(File::open(member.log_file())?),
            member,
            writer: None,
            is_upstream,
            is_enabled: false,
            is_wanted: true,
            is_started_first: false,
            refusal: None,
            spawned: Instant::now(),
            number,
            ledger,
            flags: Vec::new(),
            peer_scheme: "http",
            partial_record: String::new(),
            last_error: String::new(),
            has_full_disk: false,
            exits: 0,
            restart_at: Instant::now(),
        })
    }

    /// Adds a flag for all later starts. It overrides an earlier value.
    pub fn set_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
        self.member.add_args(&[flag]);
    }

    pub fn use_peer_tls(&mut self, ca: &Ca) -> anyhow::Result<()> {
        let trusted = ca.write(self.member.dir(), "ca")?;
        let (cert, key) = ca.issue(&Leaf::new("peer", &["127.0.0.1"]))?.write(self.member.dir(), "peer")?;
        self.peer_scheme = "https";

        self.set_flag("--peer-client-cert-auth");
        self.set_flag(&format!("--peer-trusted-ca-file={trusted}"));
        self.set_flag(&format!("--peer-cert-file={cert}"));
        self.set_flag(&format!("--peer-key-file={key}"));
        self.set_flag(&format!("--listen-peer-urls={}", self.peer_url()));
        self.set_flag(&format!("--initial-advertise-peer-urls={}", self.peer_url()));
        Ok(())
    }

    pub fn peer_url(&self) -> String {
        format!("{}://{}", self.peer_scheme, self.member.peer_authority())
    }

    /// Gives a stopped member new ports.
    pub fn change_address(&mut self) -> anyhow::Result<()> {
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        self.member = Member::prepare(&program(self.is_upstream), &flags, self.member.dir())?;
        self.writer = None;
        Ok(())
    }

    /// Replaces a text in the values of all flags.
    pub fn edit_flags(&mut self, old: &str, new: &str) {
        for flag in std::mem::take(&mut self.flags) {
            self.set_flag(&flag.replace(old, new));
        }
    }

    /// Makes every write to a file fail, also after a restart, or ends that condition.
    pub fn set_full_disk(&mut self, is_full: bool) -> anyhow::Result<()> {
        self.has_full_disk = is_full;
        self.member.pid().map_or(Ok(()), |_| self.member.limit_files(is_full.then_some(0)))
    }

    pub fn wipe(&self) -> anyhow::Result<()> {
        if self.member.data_dir().exists() { self.member.empty() } else { Ok(()) }
    }

    pub fn start(&mut self) -> anyhow::Result<()> {
        self.is_enabled = true;
        self.exits = 0;
        self.writer
            .get_or_insert_with(|| Writer::start(self.member.authority(), self.ledger.clone(), self.number));
        self.spawn()
    }

    fn spawn(&mut self) -> anyhow::Result<()> {
        self.client = Client::new(self.member.authority(), CALL_TIMEOUT);
        self.spawned = Instant::now();
        self.last_error.clear();
        self.member.spawn()?;

        if self.has_full_disk { self.set_full_disk(true) } else { Ok(()) }
    }

    pub fn stop(&mut self, is_graceful: bool) -> anyhow::Result<()> {
        // etcd ignores SIGTERM until it has served.
        if is_graceful
            && self.has_served()
            && let Err(error) = self.member.stop()
        {
            // On an overloaded machine, the process can outlast its completed shutdown.
            anyhow::ensure!(self.member.log_tail().contains("closed etcd server"), error);
        }
        // It may have exited already.
        let _ = self.member.kill();

        self.read_log()?;
        self.is_enabled = false;
        self.refusal = None;
        Ok(())
    }

    /// Returns whether the running process has acknowledged a write.
    pub fn has_served(&self) -> bool {
        self.has_served_since(self.spawned)
    }

    /// Returns whether the running process has acknowledged a write that was sent after `time`.
    pub fn has_served_since(&self, time: Instant) -> bool {
        let latest = self.ledger.successes(self.number).first().copied();
        self.member.pid().is_some() && latest > Some(time.max(self.spawned))
    }

    pub fn write(&mut self) -> anyhow::Result<String> {
        self.client.write(&self.ledger, self.number)
    }

    /// Updates [`Self::refusal`], and restarts the member when that is due.
    pub fn supervise(&mut self) -> anyhow::Result<()> {
        if self.member.pid().is_none() {
            return if self.is_enabled && Instant::now() > self.restart_at { self.spawn() } else { Ok(()) };
        }

        let has_exited = self.member.check_alive().is_err();
        self.read_log()?;

        if has_exited {
            if self.refusal.as_ref().is_none_or(|refusal| refusal.has_exited) {
                self.refuse(
                    if self.is_upstream { ETCD_ERROR } else { UNKNOWN },
                    None,
                    self.last_error.clone(),
                );
            }
            self.refusal.iter_mut().for_each(|refusal| refusal.has_exited = true);
            self.exits += 1;
            self.restart_at = Instant::now() + RESTART_DELAY * self.exits;
        } else if self.refusal.as_ref().is_some_and(|refusal| self.has_served_since(refusal.seen)) {
            self.refusal = None;
        }
        Ok(())
    }

    fn refuse(&mut self, reason: &str, override_flag: Option<&str>, record: String) {
        self.refusal = Some(Refusal {
            reason: reason.to_owned(),
            override_flag: override_flag.map(str::to_owned),
            record,
            seen: Instant::now(),
            has_exited: false,
        });
    }

    fn read_log(&mut self) -> anyhow::Result<()> {
        while !self.is_upstream
            && self.log.read_line(&mut self.partial_record)? > 0
            && self.partial_record.ends_with('\n')
        {
            let line = std::mem::take(&mut self.partial_record);
            let has_reason = self.refusal.as_ref().is_some_and(|refusal| !refusal.has_exited);
            // Every failed start ends with a reason code, but the advice and the override are in an earlier record.
            let is_exit = line.contains(r#""exit-status""#) || line.starts_with(r#"{"level":"fatal""#);

            if line.contains(r#""reason-code":"unconfirmed""#) {
                // The advice is to start the peers, which the supervisor does. One of them must give the reason.
                self.refusal = None;
            } else if line.contains("\"reason-code\"") && !is_exit {
                let record: Value = serde_json::from_str(&line)?;
                self.refuse(
                    record["reason-code"].as_str().unwrap_or(UNKNOWN),
                    record["override"].as_str(),
                    line,
                );
            } else if line.starts_with(r#"{"level":"info""#) {
                continue;
            } else if !has_reason && ETCD_ERRORS.iter().any(|error| line.contains(error)) {
                self.refuse(ETCD_ERROR, None, line);
            } else if !line.starts_with(r#"{"level":"warn""#) {
                self.last_error += &line;
            }
        }
        Ok(())
    }
}
