//! Clusters in bad states.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Context, ensure};
use doctor::state::State;
use env::slow::SYNC_DELAY_FILE;
use interop::cluster::{Cluster, ask, eventually, status};
use interop::member::{Member, free_port, remove_checksums};
use interop::programs::{Program, oracle, subject};
use interop::proxy::{Link, Net};
use proto::etcdserverpb as pb;

use super::{etcdctl, put};

const MARKER: &[u8] = b"this value is damaged on one disk";
const SMALL_QUOTA_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    Pause,
    Isolate,
    /// The member's messages arrive after a read has timed out.
    Delay,
    /// The member cannot reach the next one.
    BrokenLink,
    /// Nothing listens at the member's advertised client URL.
    Hide,
    Stall,
    StallDatabase,
    Damage,
    SlowRepair,
    OtherData,
    LostEntries,
    /// The database files have reached the quota, and are nearly empty again.
    LargeFiles,
    /// The member has flags that etcd refuses.
    OwnFlags,
}

impl Fault {
    pub const ALL: [Self; 14] = [
        Self::Kill,
        Self::Pause,
        Self::Isolate,
        Self::Delay,
        Self::BrokenLink,
        Self::Hide,
        Self::Stall,
        Self::StallDatabase,
        Self::Damage,
        Self::SlowRepair,
        Self::OtherData,
        Self::LostEntries,
        Self::LargeFiles,
        Self::OwnFlags,
    ];

    /// Returns the faults that lead to a state. A new state does not compile until it has one.
    pub fn causes_of(state: State) -> &'static [Self] {
        match state {
            State::Sound => &[Self::BrokenLink, Self::LostEntries, Self::LargeFiles, Self::OwnFlags],
            State::Down => &[Self::Kill, Self::Pause],
            State::Repairing => &[Self::SlowRepair],
            State::Quarantined => &[Self::OtherData],
            State::Damaged => &[Self::Damage],
            State::Stalled => &[Self::Stall, Self::StallDatabase],
            State::NoLeader => &[Self::Isolate],
            State::NotReady => &[Self::Delay],
            State::Unknown => &[Self::Hide],
        }
    }

    pub fn can_leave_sound(self) -> bool {
        Self::causes_of(State::Sound).contains(&self)
    }

    pub fn needs_retcd(self) -> bool {
        !matches!(
            self,
            Self::Kill | Self::Pause | Self::Isolate | Self::Delay | Self::BrokenLink | Self::Hide
        )
    }

    fn flags(self) -> &'static [&'static str] {
        match self {
            Self::Damage => &["--scrub-interval=1s", "--self-repair=off"],
            Self::SlowRepair => &["--scrub-interval=1s"],
            Self::OwnFlags => &["--fast-failover=false", "--log-package-levels=x"],
            _ => &[],
        }
    }
}

#[derive(Clone, Debug)]
pub struct Case {
    /// For each member, whether it runs retcd.
    pub runs_retcd: Vec<bool>,
    pub has_http_ports: bool,
    /// Each fault strikes the member with the same index.
    pub faults: Vec<Fault>,
}

impl Case {
    pub fn of_retcd(faults: &[Fault]) -> Self {
        Self { runs_retcd: vec![true; 3], has_http_ports: false, faults: faults.into() }
    }

    pub fn program(&self, number: usize) -> Program {
        if !self.runs_retcd[number] {
            return oracle();
        }
        let mut args = vec![subject().args.join("=")];
        args.extend(
            self.faults.get(number).into_iter().flat_map(|fault| fault.flags()).map(|flag| flag.to_string()),
        );
        Program { args, ..subject() }
    }

    /// Starts the cluster, and injects the faults.
    pub fn start(&self) -> anyhow::Result<(Cluster, Net)> {
        let net = Net::start(1)?;
        let programs: Vec<_> = (0..self.runs_retcd.len()).map(|number| self.program(number)).collect();
        let programs: Vec<_> = programs.iter().collect();
        let mut cluster = Cluster::start_with(&programs, &["--bcrypt-cost=4"], |number, member| {
            self.configure(&net, number, member)
        })?;

        // The padding keeps the marker out of the pages that later writes need.
        for (key, value) in [MARKER].into_iter().chain([&[b'x'; 3000][..]; 8]).enumerate() {
            eventually("a key is written", || Ok(put(&cluster.members[0], &key.to_string(), value).is_ok()))?;
        }
        if self.faults.contains(&Fault::LargeFiles) {
            fill_and_empty(&cluster)?;
        }
        cluster.settle()?;

        // A member restarts only while the others are still healthy.
        for (member, _) in
            cluster.members.iter_mut().zip(&self.faults).filter(|(_, fault)| **fault == Fault::OtherData)
        {
            restart_with_other_data(member)?;
        }
        for (number, fault) in self.faults.iter().enumerate() {
            strike(&mut cluster, &net, number, *fault)?;
        }
        Ok((cluster, net))
    }

    fn configure(&self, net: &Net, number: usize, member: &mut Member) -> anyhow::Result<()> {
        let delay_file = member.dir().join("delay").display().to_string();
        member.set_variables(&[(SYNC_DELAY_FILE, &delay_file), ("ETCD_SPACE_RECOVERY", "off")]);

        if self.has_http_ports {
            member.add_args(&[&format!("--listen-client-http-urls=http://127.0.0.1:{}", free_port()?)]);
        }
        if self.faults.get(number) == Some(&Fault::Hide) {
            member.add_args(&[&format!("--advertise-client-urls=http://127.0.0.1:{}", free_port()?)]);
        }
        if self.faults.contains(&Fault::LargeFiles) {
            member.add_args(&[&format!("--quota-backend-bytes={SMALL_QUOTA_BYTES}")]);
        }
        if self.faults.iter().any(|fault| matches!(fault, Fault::Isolate | Fault::Delay | Fault::BrokenLink))
        {
            member.go_behind(net, number)?;
        }
        Ok(())
    }
}

fn strike(cluster: &mut Cluster, net: &Net, number: usize, fault: Fault) -> anyhow::Result<()> {
    let others = (0..cluster.members.len()).filter(|other| *other != number);
    let member = &mut cluster.members[number];
    let disconnect = |other| {
        net.between(number, other, Link::BLOCKED);
        net.cut(number, other);
    };

    match fault {
        Fault::Kill => member.kill()?,
        Fault::Pause => member.pause()?,
        Fault::Isolate => others.for_each(disconnect),
        Fault::Delay => others.for_each(|other| {
            net.set(number, other, Link { delay: Duration::from_millis(2500), ..Link::GOOD })
        }),
        Fault::BrokenLink => disconnect(number + 1),
        Fault::Stall => delay_syncs(member, "60000 wal")?,
        Fault::StallDatabase => {
            delay_syncs(member, "60000 db")?;
            // If another fault makes this fail, the member is not sound anyway.
            let _ = put(member, "uncommitted", b"value");
        }
        Fault::Damage => damage(member, "")?,
        Fault::SlowRepair => damage(member, "60000 db")?,
        Fault::LostEntries => {
            let record = format!("retcd-lost-entries 1\n{} 00000000\n", status(member)?.raft_term);
            member.kill()?;
            std::fs::write(member.data_dir().join("member/lost-entries"), record)?;
            member.spawn()?;
        }
        Fault::Hide | Fault::OtherData | Fault::LargeFiles | Fault::OwnFlags => {}
    }
    Ok(())
}

/// See [`env::slow`] for the format.
pub fn delay_syncs(member: &Member, delay: &str) -> anyhow::Result<()> {
    Ok(std::fs::write(member.dir().join("delay"), delay)?)
}

fn damage(member: &Member, delay: &str) -> anyhow::Result<()> {
    // This call commits the database.
    ask::<pb::HashResponse>(member, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest {})?;
    delay_syncs(member, delay)?;
    alter_marker(member)?;

    eventually("the scrub finds the damage", || {
        Ok(std::fs::read_to_string(member.log_file())?.contains("found a damaged page"))
    })
}

fn alter_marker(member: &Member) -> anyhow::Result<()> {
    let file =
        std::fs::File::options().read(true).write(true).open(member.data_dir().join("member/snap/db"))?;
    let mut bytes = vec![0; file.metadata()?.len().min(2 * SMALL_QUOTA_BYTES as u64) as usize];
    file.read_exact_at(&mut bytes, 0)?;

    let places: Vec<_> =
        (0..bytes.len()).filter(|at| bytes[*at] == MARKER[0] && bytes[*at..].starts_with(MARKER)).collect();
    ensure!(!places.is_empty(), "the value is not in the database");
    places.into_iter().try_for_each(|at| Ok(file.write_all_at(b"THIS", at as u64)?))
}

/// The record of the quarantine spares the wait for the members' next comparison.
fn restart_with_other_data(member: &mut Member) -> anyhow::Result<()> {
    member.stop()?;
    alter_marker(member)?;

    let dir = member.data_dir().join("member");
    let mut database = std::fs::read(dir.join("snap/db"))?;
    remove_checksums(&mut database);
    std::fs::write(dir.join("snap/db"), database)?;
    std::fs::write(dir.join("quarantine"), "retcd-quarantine 1\nwrong-hash 1 2\n")?;

    member.spawn()?;
    eventually("the member answers", || Ok(status(member).is_ok()))
}

fn fill_and_empty(cluster: &Cluster) -> anyhow::Result<()> {
    let first = &cluster.members[0];
    let run = |line: &str| eventually(line, || Ok(etcdctl(&first.client_url(), line)?.code == 0));

    eventually("the quota is reached", || {
        Ok(put(first, "large", &[b'x'; 200_000])
            .is_err_and(|error| error.to_string().contains("space exceeded")))
    })?;
    run("del large")?;
    let revision = status(first)?.header.context("a header")?.revision;
    etcdctl(&first.client_url(), &format!("compaction --physical {revision} --command-timeout=60s"))?
        .success()?;

    eventually("the space is free", || {
        run("alarm disarm")?;
        let is_empty = |member| {
            status(member).is_ok_and(|status| status.db_size_in_use < 1 << 20 && status.errors.is_empty())
        };
        Ok(cluster.members.iter().all(is_empty))
    })
}
