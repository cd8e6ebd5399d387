//! A cluster with an application on each route, and the faults that they must survive.
//!
//! ```text
//! direct ───────┬──────────────────▶ members
//!               └─▶ spare address ─▶ the first member, or another cluster
//! HAProxy ─┐
//! nginx ───┼─▶ a relay for each ───▶ members
//! TCP ─────┘
//! ```

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use env::{Random as _, SeededRandom};
use interop::cluster::{Cluster, ctl, status};
use interop::member::Member;
use interop::programs::Program;
use interop::proxy::Net;
use interop::utl::Utl;
use tempfile::TempDir;

use super::application::{Application, DATA, PACE};
use super::balancer::Balancer;
use super::builder;
use super::load::Load;
use super::relay::Relay;

/// Each application begins a write within this time, and that write does not time out.
const RESPONSE_LOSS: Duration = PACE.saturating_mul(3);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The member behind the TCP load balancer loses its peers.
    Partition,
    Kill,
    /// The members apply requests, and their connections to the load balancers close before the responses.
    LostResponses,
    /// One of the endpoints leads to another cluster.
    ReusedAddress,
    /// All auth tokens become invalid at once.
    AuthChange,
    /// All members return with an earlier history. Every other time, the cluster ID changes too.
    Restore,
    /// The member behind the TCP load balancer hangs.
    Pause,
}

impl Fault {
    pub const ALL: [Self; 7] = [
        Self::Partition,
        Self::Kill,
        Self::LostResponses,
        Self::ReusedAddress,
        Self::AuthChange,
        Self::Restore,
        Self::Pause,
    ];
}

pub struct Scenario {
    pub load: Load,
    direct: Application,
    behind_tcp: Application,
    _balancers: [Balancer; 3],
    /// In the order of the members.
    relays: Vec<Relay>,
    spare_address: Relay,
    cluster: Cluster,
    net: Net,
    program: Program,
    random: SeededRandom,
    restores: usize,
    directory: TempDir,
}

impl Scenario {
    pub fn start(program: &Program, seed: u64) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let secret = directory.path().join("secret");
        std::fs::write(&secret, [b'k'; 32])?;
        let tokens = format!("--auth-token=jwt,sign-method=HS256,ttl=5s,priv-key={}", secret.display());

        let net = Net::start(seed)?;
        let cluster = Cluster::start_behind(&net, &[program; 3], &["--bcrypt-cost=4", &tokens])?;
        let members: Vec<_> = cluster.members.iter().map(Member::authority).collect();
        let mut random = SeededRandom::new(seed);
        let mut load = Load::new(&members, random.next_u64())?;

        let relay_to = |member: &String| Relay::start(load.runtime.handle(), member);
        let spare_address = relay_to(&members[0])?;
        let relays = members.iter().map(relay_to).collect::<Result<Vec<_>>>()?;
        let backends: Vec<_> = relays.iter().map(|relay| relay.authority.clone()).collect();
        let haproxy = Balancer::haproxy(&backends)?;
        let nginx = Balancer::nginx(&backends)?;
        let tcp = Balancer::haproxy_tcp(&backends)?;

        let given = [members[1].clone(), spare_address.authority.clone()];
        let direct = load.add("direct", builder(&given).sync_endpoints(Duration::from_secs(1)))?;
        let behind = |balancer: &Balancer| builder(std::slice::from_ref(&balancer.authority));
        load.add("HAProxy", behind(&haproxy))?;
        load.add("nginx", behind(&nginx))?;
        let behind_tcp = load.add("TCP", behind(&tcp))?;
        load.start_work()?;
        load.wait_for_holders()?;

        Ok(Self {
            load,
            direct,
            behind_tcp,
            _balancers: [haproxy, nginx, tcp],
            relays,
            spare_address,
            cluster,
            net,
            program: program.clone(),
            random,
            restores: 0,
            directory,
        })
    }

    /// Injects a fault and ends it. All applications must work afterwards, and meanwhile if a quorum can serve them.
    pub fn survive(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Partition => self.partition()?,
            Fault::Kill => self.kill()?,
            Fault::LostResponses => self.lose_responses()?,
            Fault::ReusedAddress => self.reuse_address()?,
            Fault::AuthChange => self.change_auth()?,
            Fault::Restore => self.restore()?,
            Fault::Pause => self.pause()?,
        }

        self.load.wait_for_holders()?;
        self.load.check_writes().map(drop)
    }

    fn partition(&mut self) -> Result<()> {
        let victim = self.member_behind_tcp()?;
        self.net.split(&[victim], &[(victim + 1) % 3, (victim + 2) % 3]);
        self.work_and_compact()?;

        self.net.heal();
        self.load.wait_for_member(&self.cluster.members[victim])
    }

    fn kill(&mut self) -> Result<()> {
        let victim = self.random.below(3) as usize;
        self.cluster.members[victim].kill()?;
        self.relays[victim].stop();
        self.work_and_compact()?;

        let member = &mut self.cluster.members[victim];
        member.spawn()?;
        self.relays[victim].restart(&member.authority())?;
        self.load.wait_for_member(member)
    }

    fn pause(&mut self) -> Result<()> {
        let victim = self.member_behind_tcp()?;
        self.cluster.members[victim].pause()?;
        self.work_and_compact()?;

        self.cluster.members[victim].resume()?;
        self.load.wait_for_member(&self.cluster.members[victim])
    }

    /// Repeats the fault until it has hit several writes behind each load balancer. HAProxy's error depends on whether it
    /// has used the member's connection before.
    fn lose_responses(&mut self) -> Result<()> {
        let before = self.load.check_writes()?;

        for _ in 0..60 {
            self.relays.iter().for_each(Relay::lose_responses);
            std::thread::sleep(RESPONSE_LOSS);
            for (relay, member) in self.relays.iter_mut().zip(&self.cluster.members) {
                relay.restart(&member.authority())?;
            }
            for application in self.load.applications.clone() {
                self.wait_for_writes(&application, 2)?;
            }

            // The first application is the direct one.
            let after = self.load.check_writes()?;
            if after.iter().zip(&before).skip(1).all(|(after, before)| *after >= before + 3) {
                return Ok(());
            }
        }
        bail!("too few writes have lost their response behind one of the load balancers")
    }

    fn reuse_address(&mut self) -> Result<()> {
        let stranger = Member::start(&self.program, &[])?;
        self.spare_address.restart(&stranger.authority())?;
        self.load.wait("the client dials the other cluster", |_| Ok(self.spare_address.was_dialed()))?;

        // These are enough for two rounds over all endpoints. A foreign write explains any other failure.
        let written = self.wait_for_writes(&self.direct.clone(), 8);
        let foreign_writes = status(&stranger)?.header.context("no header")?.revision - 1;
        ensure!(foreign_writes == 0, "{foreign_writes} writes went to the other cluster");
        written?;

        self.spare_address.restart(&self.cluster.members[0].authority())
    }

    fn change_auth(&mut self) -> Result<()> {
        let role = self.random.next_u64().to_string();
        self.load.runtime.block_on(self.load.root.role_add(&role))?;
        Ok(())
    }

    /// The clients and their lists keep running. Locks and plain watches promise nothing across a restore.
    fn restore(&mut self) -> Result<()> {
        self.load.finish_work()?;
        let snapshot = self.directory.path().join("snapshot.db");
        let source = &self.cluster.members[0];
        self.load.wait_for_member(source)?;
        ctl(source)
            .run(&["--user=root:secret", "snapshot", "save", &snapshot.to_string_lossy()])?
            .success()?;

        for number in 0..10 {
            self.load.put(&format!("{DATA}{number}"), "rolled back")?;
        }
        self.load.wait_for_lists()?;

        let utl = Utl { program: self.program.path.with_file_name("etcdutl") };
        let initial = self.cluster.initial().to_owned();
        let token = format!("--initial-cluster-token=restored-{}", self.restores / 2);
        self.restores += 1;
        self.cluster.members.iter_mut().try_for_each(Member::kill)?;
        for (number, member) in self.cluster.members.iter().enumerate() {
            member.empty()?;
            utl.restore(&snapshot, member, &format!("n{number}"), &initial, &[&token])?;
        }
        self.cluster.members.iter_mut().try_for_each(Member::spawn)?;
        self.cluster.members.iter().try_for_each(|member| self.load.wait_for_member(member))?;

        self.load.put(&format!("{DATA}restores"), &self.restores.to_string())?;
        self.load.wait_for_lists()?;
        self.load.start_work()
    }

    fn work_and_compact(&mut self) -> Result<()> {
        self.load.wait_for_holders()?;
        self.load.compact();
        Ok(())
    }

    fn wait_for_writes(&mut self, application: &Application, count: usize) -> Result<()> {
        let goal = application.state().ledger.acknowledged() + count;
        let what = format!("{} writes", application.route);
        self.load.wait(&what, |_| Ok(application.state().ledger.acknowledged() >= goal))
    }

    fn member_behind_tcp(&self) -> Result<usize> {
        let member_id = |client: &client::Client| {
            let status = self.load.runtime.block_on(client.status())?;
            anyhow::Ok(status.header.context("no header")?.member_id)
        };

        let wanted = member_id(&self.behind_tcp.client)?;
        for (number, member) in self.cluster.members.iter().enumerate() {
            if member_id(&self.load.runtime.block_on(builder(&[member.authority()]).connect())?)? == wanted {
                return Ok(number);
            }
        }
        bail!("no member has the ID {wanted:x}")
    }
}
