//! Makes random membership changes under load, mixed with member failures. Each change must either leave a working
//! quorum or be refused with a reason.
//!
//! `RETCD_CHANGES` sets the number of changes (default 8), and `RETCD_CHANGES_SEED` selects them.

use std::net::TcpListener;

use anyhow::{Context, bail, ensure};
use bench::load::ops::Draw;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ask, eventually, status};
use interop::http;
use interop::load::{Load, Plan};
use interop::member::{Member, free_port};
use interop::number;
use interop::programs::{Program, subject};
use interop::proxy::Net;
use interop::reconfigure::{self, LINEARIZABLE, MEMBER_LIST, NOT_NOW};
use proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};

/// The maximum number of members, including learners.
const MOST: usize = 5;
/// A cluster whose membership the test changes.
struct Scene {
    program: Program,
    cluster: Cluster,
    net: Net,
    load: Load,
    /// The index of each current member, and whether it is a voter.
    present: Vec<(usize, bool)>,
    draw: Draw,
    log: Vec<String>,
}

impl Scene {
    fn pick(&mut self, from: &[usize]) -> usize {
        from[self.draw.below(from.len() as u64) as usize]
    }

    fn voters(&self) -> Vec<usize> {
        self.present.iter().filter(|(_, votes)| *votes).map(|(number, _)| *number).collect()
    }

    fn learner(&self) -> Option<usize> {
        self.present.iter().find(|(_, votes)| !*votes).map(|(number, _)| *number)
    }

    fn member(&self, number: usize) -> &Member {
        &self.cluster.members[number]
    }

    fn id(&self, number: usize) -> anyhow::Result<u64> {
        Ok(status(self.member(number))?.header.context("a header")?.member_id)
    }

    /// Sends a membership change to any voter, and retries while it is temporarily refused.
    fn change<R: prost::Message + Default>(
        &mut self,
        method: &str,
        request: &impl prost::Message,
    ) -> anyhow::Result<R> {
        let voters: Vec<usize> = self.voters();
        let voters: Vec<&Member> = voters.iter().map(|number| &self.cluster.members[*number]).collect();
        reconfigure::change(&voters, &mut self.draw, method, request)
    }

    fn add(&mut self, is_learner: bool) -> anyhow::Result<()> {
        let number = self.cluster.members.len();
        let mut member = Member::prepare(&self.program, &[], &self.cluster.place(number))?;
        member.go_behind(&self.net, number)?;
        let others: Vec<&Member> =
            self.voters().iter().map(|number| &self.cluster.members[*number]).collect();
        reconfigure::admit(&mut member, number, is_learner, &others, &mut self.draw)?;
        self.cluster.members.push(member);
        self.present.push((number, !is_learner));
        Ok(())
    }

    fn promote(&mut self, number: usize) -> anyhow::Result<()> {
        let id = self.learner_id(number)?;
        let _: MemberPromoteResponse = self.change("MemberPromote", &MemberPromoteRequest { id })?;
        self.present.iter_mut().filter(|(at, _)| *at == number).for_each(|(_, votes)| *votes = true);
        Ok(())
    }

    /// Returns the ID of a learner, which may not be able to serve its own status yet.
    fn learner_id(&self, number: usize) -> anyhow::Result<u64> {
        let voter = self.voters()[0];
        let list: MemberListResponse = ask(self.member(voter), MEMBER_LIST, &LINEARIZABLE)?;
        let learner = list.members.iter().find(|member| member.is_learner);
        Ok(learner.with_context(|| format!("n{number} is not listed as a learner"))?.id)
    }

    fn remove(&mut self, number: usize) -> anyhow::Result<()> {
        let votes = self.voters().contains(&number);
        let id = if votes { self.id(number)? } else { self.learner_id(number)? };
        let answer: anyhow::Result<MemberRemoveResponse> =
            self.change("MemberRemove", &MemberRemoveRequest { id });
        if let Err(error) = answer {
            // The request may have gone to the removed member, which can exit before it responds.
            let text = format!("{error:#}");
            let lost = ["server stopped", "timed out", "transport"].iter().any(|part| text.contains(part));
            ensure!(lost, "{text}");
        }
        self.present.retain(|(at, _)| *at != number);
        let ended = self.cluster.members[number].wait_end(WAIT_TIMEOUT)?;
        ensure!(ended.success(), "a member that was removed ended with {ended}");
        Ok(())
    }

    /// Moves a member to a new peer address, and closes the old one.
    fn update(&mut self, number: usize) -> anyhow::Result<()> {
        let id = self.id(number)?;
        let (old, behind) = self.member(number).proxy_ports().context("a proxy")?;
        let socket = TcpListener::bind(("127.0.0.1", free_port()?))?;
        let new = self.net.add_proxy(number, socket, behind)?;
        let request = MemberUpdateRequest { id, peer_ur_ls: vec![format!("http://127.0.0.1:{new}")] };
        let _: MemberUpdateResponse = self.change("MemberUpdate", &request)?;
        self.net.close(old);
        for (other, _) in self.present.clone() {
            self.net.cut(other, number);
        }
        Ok(())
    }

    /// Checks that adding a fourth member is refused while one of three is down. Quorum would be lost if the new member
    /// failed to start.
    fn dare(&mut self, down: usize) -> anyhow::Result<()> {
        let id = self.id(down)?;
        self.cluster.members[down].kill()?;
        let up = self.voters().into_iter().find(|number| *number != down).context("somebody else")?;
        eventually("the others see it, and somebody leads", || {
            let metrics = http::request(&self.member(up).authority(), "GET", "/metrics", &[], "")?.body;
            let metrics = String::from_utf8_lossy(&metrics);
            let gone = metrics.lines().any(|line| {
                let gauge = line.starts_with("etcd_network_active_peers{");
                gauge && line.contains(&format!("Remote=\"{id:x}\"")) && line.ends_with(" 0")
            });
            let leader = status(self.member(up))?.leader;
            Ok(gone && leader != 0 && leader != id)
        })?;
        let request =
            MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: false };
        let answer: anyhow::Result<MemberAddResponse> =
            ask(self.member(up), "/etcdserverpb.Cluster/MemberAdd", &request);
        match answer {
            Ok(_) => bail!("a voter was added while a member was down"),
            Err(error) => ensure!(error.to_string().contains(NOT_NOW[0]), "{error:#}"),
        }
        self.cluster.members[down].run()
    }

    fn step(&mut self) -> anyhow::Result<()> {
        let voters = self.voters();
        let any: Vec<usize> = self.present.iter().map(|(number, _)| *number).collect();
        let (some, new) = (self.pick(&voters), self.cluster.members.len());
        let (what, number) = match (self.draw.below(8), self.learner()) {
            (0 | 1, Some(learner)) => ("promote", learner),
            (0, None) if any.len() < MOST => ("add a learner", new),
            (1 | 2, None) if any.len() < MOST => ("add a voter", new),
            (0..=3, _) if voters.len() > 2 => ("remove", self.pick(&any)),
            (4, _) if voters.len() > 1 => ("remove the leader", self.cluster_leader()?),
            (5, _) => ("update", some),
            (6, _) if voters.len() == 3 => ("dare", some),
            _ => ("restart", some),
        };
        self.log.push(format!("{what} {number} of {:?}", self.present));
        match what {
            "promote" => self.promote(number)?,
            "add a learner" => self.add(true)?,
            "add a voter" => self.add(false)?,
            "remove" | "remove the leader" => self.remove(number)?,
            "update" => self.update(number)?,
            "dare" => self.dare(number)?,
            _ => {
                self.cluster.members[number].kill()?;
                self.cluster.members[number].run()?;
            }
        }
        // After every change, all voters must accept writes.
        let voters: Vec<String> =
            self.voters().iter().map(|number| self.member(*number).authority()).collect();
        self.load.use_members(voters.clone());
        voters.iter().try_for_each(|voter| self.load.more_by(voter, 10))
    }

    fn cluster_leader(&self) -> anyhow::Result<usize> {
        let voters = self.voters();
        let mut found = None;
        eventually("somebody leads", || {
            let state = status(self.member(voters[0]))?;
            for number in &voters {
                if self.id(*number)? == state.leader {
                    found = Some(*number);
                }
            }
            Ok(found.is_some())
        })?;
        found.context("a leader")
    }
}

#[test]
fn a_quorum_always_works() -> anyhow::Result<()> {
    let (changes, seed) = (number("RETCD_CHANGES", 8)?, number("RETCD_CHANGES_SEED", 1)?);
    let (program, net) = (subject(), Net::start(seed)?);
    let cluster = Cluster::start_behind(&net, &[&program; 3], &[])?;
    let authorities = cluster.members.iter().map(Member::authority).collect();
    let load = Load::start(authorities, Plan { holders: 1, ..Plan::default() }, seed)?;
    let present = (0..3).map(|number| (number, true)).collect();
    let mut scene = Scene { program, cluster, net, load, present, draw: Draw::new(seed), log: Vec::new() };
    for change in 0..changes {
        if let Err(error) = scene.step() {
            return Err(error.context(format!("change {change} of:\n{}", scene.log.join("\n"))));
        }
    }
    // A learner does not serve the requests that compare data.
    if let Some(learner) = scene.learner() {
        scene.promote(learner).context("the learner that is left")?;
        scene.cluster.members[learner].wait_serving()?;
    }
    let left: Vec<String> = scene.voters().iter().map(|number| scene.member(*number).authority()).collect();
    let report = scene.load.finish(&left)?;
    scene.cluster.settle()?;
    println!(
        "{changes} changes, {:?}, revision {}:\n{}",
        report.summary,
        report.revision,
        scene.log.join("\n")
    );
    Ok(())
}

/// Older etcd releases copy the flag from the entry, and would otherwise reject the promotion that retcd applies.
#[test]
fn the_entry_that_updates_a_learner_keeps_it_a_learner() -> anyhow::Result<()> {
    use interop::cluster::{ask, ctl};
    use interop::member::{Member, free_port};
    use proto::etcdserverpb::{MemberAddRequest, MemberAddResponse};

    let mut member = Member::start(&interop::programs::subject(), &[])?;
    let [typo, url] = [free_port()?, free_port()?].map(|port| format!("http://127.0.0.1:{port}"));
    let request = MemberAddRequest { peer_ur_ls: vec![typo], is_learner: true };
    let added: MemberAddResponse = ask(&member, "/etcdserverpb.Cluster/MemberAdd", &request)?;
    let id = format!("{:x}", added.member.unwrap_or_default().id);
    ctl(&member).run(&["member", "update", &id, "--peer-urls", &url])?.success()?;
    member.stop()?;

    let wal = std::fs::read(member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal"))?;
    anyhow::ensure!(String::from_utf8_lossy(&wal).contains(&format!(r#"["{url}"],"isLearner":true"#)));
    Ok(())
}

#[test]
fn a_learner_that_another_member_lists_as_a_voter_is_not_promoted() -> anyhow::Result<()> {
    use interop::cluster::{Cluster, ask, ctl, eventually, status};
    use proto::etcdserverpb::{MemberAddRequest, MemberAddResponse};

    let retcd = interop::programs::subject();
    let flags = ["--max-learners=2", "--strict-reconfig-check=false", "--election-timeout=3000"];
    let mut cluster = Cluster::start(&[&retcd], &flags)?;
    cluster.join(&retcd, &["--learner"], &flags)?;
    let (leader, learner) = (&cluster.members[0], &cluster.members[1]);
    eventually("the learner serves", || Ok(status(learner).is_ok()))?;
    let header = status(learner)?.header.unwrap_or_default();

    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let request =
        MemberAddRequest { peer_ur_ls: vec![format!("http://{}", port.local_addr()?)], is_learner: true };
    crate::identity::imitate_new_learner(port, header.cluster_id, header.member_id);
    let dissenter: MemberAddResponse = ask(leader, "/etcdserverpb.Cluster/MemberAdd", &request)?;

    let promote = || ctl(leader).run(&["member", "promote", &format!("{:x}", header.member_id)]);
    eventually("the promotion is refused for that reason", || {
        anyhow::ensure!(promote()?.code != 0, "the learner was promoted");
        Ok(std::fs::read_to_string(leader.log_file())?.contains("lists the learner as a voter"))
    })?;

    ctl(leader)
        .run(&["member", "remove", &format!("{:x}", dissenter.member.unwrap_or_default().id)])?
        .success()?;
    eventually("the learner is promoted", || Ok(promote()?.code == 0))
}
