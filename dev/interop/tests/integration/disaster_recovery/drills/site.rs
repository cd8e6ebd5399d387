//! The members of a drill, and the commands that an operator runs on them.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use interop::programs::{etcd_version, retcd_binary, upstream_binary};
use interop::utl::Utl;
use proto::etcdserverpb as pb;

use super::client::{PASSWORD, has_error};
use super::ledger::Ledger;
use super::node::Node;
use super::outcome::Product;
use super::procedure::{Identity, NODES, Procedure, Restore};

/// The time limit for anything that must happen. It covers two of retcd's periodic hash comparisons.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// The strict check would delay each membership change by five seconds.
const FLAGS: [&str; 3] = ["--bcrypt-cost=4", "--unsafe-no-fsync", "--strict-reconfig-check=false"];

pub struct Site {
    pub nodes: Vec<Node>,
    pub ledger: Ledger,
    pub dir: PathBuf,
    pub created: Instant,
    adds_learners: bool,
    journal: File,
}

impl Site {
    /// Starts the cluster that the procedure begins with.
    pub fn start(dir: &Path, procedure: &Procedure, product: Product) -> anyhow::Result<Self> {
        let mut site = Self {
            nodes: Vec::new(),
            ledger: Ledger::default(),
            dir: dir.to_owned(),
            created: Instant::now(),
            adds_learners: procedure.adds_learners,
            journal: File::create(dir.join("journal"))?,
        };
        site.note(&format!("{procedure:?}"));

        let ca = tls::ca::Ca::new("drill")?;
        for number in 0..NODES {
            let is_upstream =
                product == Product::Etcd || product == Product::Mixed && procedure.upstream.contains(&number);
            let mut node = Node::new(dir, number, is_upstream, site.ledger.clone())?;
            node.set_flag(&format!("--name=n{number}"));
            FLAGS.iter().for_each(|flag| node.set_flag(flag));
            if procedure.has_raft_snapshots {
                node.set_flag("--snapshot-count=10");
            }
            if procedure.has_peer_tls {
                node.use_peer_tls(&ca)?;
            }
            site.nodes.push(node);
        }

        let founders = if procedure.is_kubeadm { 1 } else { procedure.size };
        let initial = site.initial_cluster(0..founders);
        for node in &mut site.nodes[..founders] {
            node.set_flag(&initial);
            node.start()?;
        }
        site.await_serving()?;
        site.grow(procedure.size)?;
        Ok(site)
    }

    /// Appends a line to the journal, which is kept with the server logs after a failure.
    pub fn note(&self, text: &str) {
        let line = format!("{:.3} {text}\n", jiff::Timestamp::now());
        (&self.journal).write_all(line.as_bytes()).expect("cannot write the journal");
    }

    /// Returns the numbers of the enabled members that meet a condition.
    pub fn select(&self, condition: impl Fn(&Node) -> bool) -> Vec<usize> {
        (0..NODES)
            .filter(|number| self.nodes[*number].is_enabled && condition(&self.nodes[*number]))
            .collect()
    }

    pub fn enabled(&self) -> Vec<usize> {
        self.select(|_| true)
    }

    pub fn initial_cluster(&self, members: impl IntoIterator<Item = usize>) -> String {
        let entries: Vec<_> = members
            .into_iter()
            .map(|number| format!("n{number}={}", self.nodes[number].peer_url()))
            .collect();
        format!("--initial-cluster={}", entries.join(","))
    }

    /// Supervises the members until a condition holds. Returns false after the timeout.
    pub fn watch(
        &mut self,
        timeout: Duration,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> anyhow::Result<bool> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            self.nodes.iter_mut().try_for_each(Node::supervise)?;
            if holds(self) {
                return Ok(true);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Repeats an idempotent command until it succeeds, because any request can fail during an election.
    pub fn command<T>(
        &mut self,
        mut command: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let result = command(self);
            if result.is_ok() || Instant::now() > deadline {
                return result;
            }
            self.watch(RETRY_INTERVAL, |_| false)?;
        }
    }

    /// Waits until each enabled member has acknowledged a new write.
    pub fn await_serving(&mut self) -> anyhow::Result<()> {
        self.await_members(&self.enabled())
    }

    pub fn await_members(&mut self, members: &[usize]) -> anyhow::Result<()> {
        let since = Instant::now();
        for number in members {
            let serves = self.watch(TIMEOUT, |site| site.nodes[*number].has_served_since(since))?;
            let record = self.nodes[*number].refusal.as_ref().map_or("", |refusal| refusal.record.trim());
            ensure!(serves, "n{number} does not serve: {record}");
        }
        Ok(())
    }

    /// Returns the ID of each enabled member that has served, with its number.
    fn ids(&mut self) -> anyhow::Result<Vec<(u64, usize)>> {
        let serving = self.select(|node| node.has_served() && node.refusal.is_none());
        serving.into_iter().map(|number| Ok((self.nodes[number].client.members()?.0, number))).collect()
    }

    pub fn leader(&mut self, through: usize) -> anyhow::Result<usize> {
        let status: pb::StatusResponse = self.nodes[through].client.call("Maintenance/Status", &())?;
        Ok(self.ids()?.iter().find(|(id, _)| *id == status.leader).context("no leader")?.1)
    }

    pub fn move_leader(&mut self, to: usize) -> anyhow::Result<()> {
        self.command(|site| {
            let leader = site.leader(to)?;
            let request = pb::MoveLeaderRequest { target_id: site.nodes[to].client.members()?.0 };
            site.nodes[leader].client.call("Maintenance/MoveLeader", &request)
        })
    }

    pub fn enable_auth(&mut self) -> anyhow::Result<()> {
        let user =
            pb::AuthUserAddRequest { name: "root".into(), password: PASSWORD.into(), ..Default::default() };
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };

        self.command(|site| {
            let client = &mut site.nodes[0].client;
            let added = client.call::<()>("Auth/UserAdd", &user);
            if !has_error(&added, &["already exists"]) {
                added?;
            }
            client.call::<()>("Auth/UserGrantRole", &grant)?;
            client.call("Auth/AuthEnable", &())
        })
    }

    /// Saves a snapshot with all writes that were acknowledged before the call.
    pub fn save_snapshot(&mut self, from: usize, name: &str) -> anyhow::Result<()> {
        let bytes = self.command(|site| {
            site.nodes[from].write()?;
            site.nodes[from].client.snapshot()
        })?;
        Ok(std::fs::write(self.dir.join(name), bytes)?)
    }

    /// Runs a release's offline tool on a member's data directory. The default is the tool of the member's product.
    pub fn run_tool(&self, number: usize, release: Option<&str>, args: &[&str]) -> anyhow::Result<()> {
        let node = &self.nodes[number];
        let program = match release.or(node.is_upstream.then(etcd_version)) {
            Some("3.4") => upstream_binary("3.4", "etcdctl"),
            Some(release) => upstream_binary(release, "etcdutl"),
            None => retcd_binary("etcdutl"),
        };

        let ran = Utl { program }.run(node.member.dir(), &[args, &["--data-dir=data"]].concat())?;
        ensure!(ran.code == 0, "{args:?}: {}", ran.stderr);
        Ok(())
    }

    /// Restores one member of a cluster of `size` from a file in the drill's directory.
    pub fn restore(
        &self,
        number: usize,
        size: usize,
        file: &str,
        how: Restore,
        new_token: &str,
    ) -> anyhow::Result<()> {
        let node = &self.nodes[number];
        let path = format!("../{file}");
        let name = format!("--name=n{number}");
        let url = node.peer_url();
        let initial =
            self.initial_cluster(if how.identity == Identity::Full { 0..size } else { number..number + 1 });

        let mut args = vec!["snapshot", "restore", &path];
        if how.identity != Identity::Omitted {
            args.extend([&name, &initial, "--initial-advertise-peer-urls", &url]);
        }
        if how.has_new_token {
            args.extend(["--initial-cluster-token", new_token]);
        }

        node.wipe()?;
        self.run_tool(number, how.tool, &args)
    }

    /// Gives a stopped member new ports, and updates the flags of all members.
    pub fn change_address(&mut self, number: usize) -> anyhow::Result<()> {
        let old = self.nodes[number].peer_url();
        self.nodes[number].change_address()?;

        let new = self.nodes[number].peer_url();
        self.nodes.iter_mut().for_each(|node| node.edit_flags(&old, &new));
        Ok(())
    }

    /// Runs `member update` for each member that is listed with another peer URL than it has.
    pub fn update_urls(&mut self) -> anyhow::Result<()> {
        self.command(|site| {
            let through = *site.select(Node::has_served).first().context("no member serves")?;
            for listed in site.nodes[through].client.members()?.1 {
                let number: usize = listed.name.trim_start_matches('n').parse().context("an unknown name")?;
                let request = pb::MemberUpdateRequest {
                    id: listed.id,
                    peer_ur_ls: vec![site.nodes[number].peer_url()],
                };
                if listed.peer_ur_ls != request.peer_ur_ls {
                    site.nodes[through].client.call::<()>("Cluster/MemberUpdate", &request)?;
                }
            }
            Ok(())
        })
    }

    /// Removes the stopped members from a serving cluster, and adds empty ones until it has `size` members.
    pub fn grow(&mut self, size: usize) -> anyhow::Result<()> {
        let enabled = self.enabled();
        let through = enabled[0];
        if enabled.len() == size {
            return Ok(());
        }

        self.command(|site| {
            let ids = site.ids()?;
            ensure!(ids.len() == enabled.len(), "a member has stopped serving");

            let client = &mut site.nodes[through].client;
            for listed in client.members()?.1 {
                if ids.iter().all(|(id, _)| *id != listed.id) {
                    client.call::<()>("Cluster/MemberRemove", &pb::MemberRemoveRequest { id: listed.id })?;
                }
            }
            Ok(())
        })?;
        self.update_urls()?;

        (0..size).filter(|number| !enabled.contains(number)).try_for_each(|number| self.add(number, through))
    }

    fn add(&mut self, number: usize, through: usize) -> anyhow::Result<()> {
        self.note(&format!("adding n{number}"));
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![self.nodes[number].peer_url()],
            is_learner: self.adds_learners,
        };
        self.command(|site| {
            let added = site.nodes[through].client.call("Cluster/MemberAdd", &request);
            if has_error(&added, &["already exists"]) { Ok(()) } else { added }
        })?;

        let initial = self.initial_cluster(self.enabled().into_iter().chain([number]));
        self.ledger.set_expendable(number, false);
        let node = &mut self.nodes[number];
        node.wipe()?;
        node.set_flag(&initial);
        node.set_flag("--initial-cluster-state=existing");
        node.start()?;

        if self.adds_learners {
            if self.enabled().len() == 2 {
                self.restart_beside_learner(through, number)?;
            }
            self.promote_learners(through)?;
        }
        self.await_members(&[number])
    }

    fn restart_beside_learner(&mut self, voter: usize, learner: usize) -> anyhow::Result<()> {
        let wal = self.nodes[learner].member.data_dir().join("member/wal");
        ensure!(self.watch(TIMEOUT, |_| wal.exists())?, "n{learner} does not start");

        self.note(&format!("restarting n{voter} beside its learner"));
        self.nodes[voter].stop(true)?;
        self.nodes[voter].start()?;
        self.await_members(&[voter])
    }

    fn promote_learners(&mut self, through: usize) -> anyhow::Result<()> {
        self.command(|site| {
            let leader = site.leader(through)?;
            let client = &mut site.nodes[leader].client;
            for learner in client.members()?.1.iter().filter(|member| member.is_learner) {
                client.call::<()>("Cluster/MemberPromote", &pb::MemberPromoteRequest { id: learner.id })?;
            }
            Ok(())
        })
    }
}
