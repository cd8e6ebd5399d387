//! Generates an operator's procedure from a seed. The procedure is the same for every product.

use env::{Random, SeededRandom};

/// The number of members in a fully grown cluster.
pub const NODES: usize = 3;

#[derive(Debug)]
pub struct Procedure {
    pub size: usize,
    /// Whether the cluster grows from one member, so that `--initial-cluster` names only the earlier members.
    pub is_kubeadm: bool,
    pub has_raft_snapshots: bool,
    /// Whether the members use mutual TLS with each other.
    pub has_peer_tls: bool,
    /// Whether new members join as learners. A sole voter is then restarted while its learner starts.
    pub adds_learners: bool,
    /// Which members run upstream etcd in a mixed cluster.
    pub upstream: Vec<usize>,
    /// Every incident but the last follows the manual, so that all products enter the last one in the same state.
    pub incidents: Vec<Incident>,
}

#[derive(Debug)]
pub struct Incident {
    pub action: Action,
    pub targets: Vec<usize>,
    pub others: Others,
    pub order: Order,
    pub leader: usize,
    pub has_auth: bool,
    /// Whether members are stopped with SIGTERM instead of SIGKILL.
    pub is_graceful: bool,
    /// Whether the operator takes the second remedy where a refusal offers two.
    pub takes_alternative: bool,
    /// The size to which the cluster grows afterwards.
    pub final_size: usize,
    pub steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Restore(Restore),
    Wipe,
    Revert,
    Force,
    ResetRoot,
    DisableAuth,
    FillDisk,
    ChangeAddress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The etcd release whose tool is used, or `None` for the tool of the member's own product.
    pub tool: Option<&'static str>,
    pub identity: Identity,
    pub has_new_token: bool,
}

/// The identity flags of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// `--initial-cluster` names all members.
    Full,
    /// `--initial-cluster` names only the restored member.
    Sole,
    Omitted,
}

/// What happens to the members that are not targets of the action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// Every member is a target.
    Absent,
    Running,
    Restarted,
    /// They are stopped, and replaced when the cluster grows again.
    Retired,
    Wiped,
    RestoredFromOlderSnapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// All stops precede all starts.
    StopFirst,
    /// One member after another, beginning with the targets.
    Rolling,
    Interleaved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Stop(usize),
    Start(usize),
    /// Applies the action to a target, or wipes or restores another member.
    Change(usize),
    FreeDisk(usize),
    NewAddress(usize),
    /// Runs `member update` for each changed address.
    UpdateUrls,
    /// The operator briefly watches whether the members serve or refuse.
    Watch,
    AwaitServing,
}

/// The data that the operator wants to end with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The data of the cluster that ran before the incident.
    Current,
    /// The data of the member that gets `--force-new-cluster`.
    Forced,
    Snapshot,
    DiskCopy,
    /// Every directory was wiped.
    Nothing,
}

struct Dice(SeededRandom);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn shuffled(&mut self, size: usize) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..size).collect();
        (1..size).for_each(|last| numbers.swap(last, self.below(last + 1)));
        numbers
    }
}

impl Procedure {
    pub fn new(seed: u64) -> Self {
        let mut dice = Dice(SeededRandom::new(seed));
        let last = Incident::new(&mut dice);
        let size = last.size();

        let mut incidents = vec![last];
        if dice.one_in(6) {
            let earlier = std::iter::repeat_with(|| Incident::new(&mut dice))
                .find(|earlier| earlier.follows_manual() && earlier.final_size == size);
            incidents.splice(..0, earlier);
        }

        let mut procedure = Self {
            size: incidents[0].size(),
            is_kubeadm: dice.one_in(2),
            has_raft_snapshots: dice.one_in(4),
            upstream: dice.shuffled(NODES)[..1 + dice.below(2)].to_vec(),
            has_peer_tls: dice.one_in(2),
            adds_learners: dice.one_in(2),
            incidents,
        };

        // etcdctl 3.4 leaves the old members in the database, so etcd 3.7 starts only if their IDs stay the same.
        let first = &mut procedure.incidents[0];
        if let Action::Restore(restore) = &mut first.action
            && restore.identity == Identity::Full
            && !restore.has_new_token
            && !procedure.is_kubeadm
            && !first.steps.contains(&Step::NewAddress(0))
            && dice.one_in(2)
        {
            restore.tool = Some("3.4");
        }
        procedure
    }
}

impl Action {
    fn new(dice: &mut Dice) -> Self {
        match dice.below(20) {
            0..7 => Self::Restore(Restore {
                tool: dice.pick(&[None, None, None, Some("3.5"), Some("3.6"), Some("3.7")]),
                identity: dice.pick(&[Identity::Full, Identity::Full, Identity::Sole, Identity::Omitted]),
                has_new_token: dice.one_in(3),
            }),
            7..11 => Self::Wipe,
            11..14 => Self::Revert,
            14..16 => Self::Force,
            16 => Self::ResetRoot,
            17 => Self::DisableAuth,
            18 => Self::FillDisk,
            _ => Self::ChangeAddress,
        }
    }

    fn identity(self) -> Option<Identity> {
        if let Self::Restore(restore) = self { Some(restore.identity) } else { None }
    }

    /// Returns whether the action discards data or members.
    pub fn is_destructive(self) -> bool {
        matches!(self, Self::Restore(_) | Self::Wipe | Self::Revert | Self::Force)
    }
}

impl Incident {
    fn new(dice: &mut Dice) -> Self {
        use Others::{Absent, Restarted, RestoredFromOlderSnapshot, Retired, Running, Wiped};

        let action = Action::new(dice);
        let changes_auth = matches!(action, Action::ResetRoot | Action::DisableAuth);
        let makes_sole_voter = action == Action::Force || action.identity() == Some(Identity::Sole);
        let size = if dice.one_in(if changes_auth { 2 } else { 12 }) { 1 } else { NODES };
        let count = match action {
            Action::DisableAuth => size,
            Action::ResetRoot => 1,
            _ if makes_sole_voter => 1,
            _ => dice.pick(&[1, 1, 2, 3, 3]).min(size),
        };

        // Operators tend to begin with the first member, which also tends to be the leader.
        let members = if dice.one_in(2) { (0..size).collect() } else { dice.shuffled(size) };
        let leader = if dice.one_in(3) { 0 } else { dice.below(size) };

        let others = match action.identity() {
            _ if count == size => Absent,
            _ if makes_sole_voter => dice.pick(&[Running, Restarted, Retired, Retired]),
            Some(Identity::Full) if count == 2 && dice.one_in(5) => Retired,
            Some(Identity::Full) => dice.pick(&[Running, Restarted, Wiped, RestoredFromOlderSnapshot]),
            Some(_) => dice.pick(&[Running, Running, Restarted, Retired]),
            None if action.is_destructive() => dice.pick(&[Running, Running, Restarted]),
            None => Running,
        };
        let order = match action {
            Action::DisableAuth => Order::StopFirst,
            Action::ChangeAddress => Order::Rolling,
            _ if size == 1 => Order::StopFirst,
            _ => dice.pick(&[
                Order::StopFirst,
                Order::StopFirst,
                Order::Rolling,
                Order::Rolling,
                Order::Interleaved,
            ]),
        };

        let mut incident = Self {
            action,
            targets: members[..count].to_vec(),
            others,
            order,
            leader,
            has_auth: changes_auth || dice.one_in(2),
            is_graceful: changes_auth || dice.one_in(3),
            takes_alternative: dice.one_in(3),
            final_size: if dice.one_in(5) { size } else { NODES },
            steps: Vec::new(),
        };
        incident.steps = incident.schedule(dice, &members);
        incident
    }

    /// Returns the steps for one member.
    fn script(&self, dice: &mut Dice, number: usize) -> Vec<Step> {
        use Step::{AwaitServing, Change, FreeDisk, NewAddress, Start, Stop, UpdateUrls, Watch};

        match (self.targets.contains(&number), self.action, self.others) {
            (true, Action::FillDisk, _) => vec![Change(number), Watch, FreeDisk(number)],
            (true, Action::ChangeAddress, _) if self.size() > 1 && dice.one_in(2) => {
                vec![Stop(number), NewAddress(number), UpdateUrls, Start(number), AwaitServing]
            }
            (true, Action::ChangeAddress, _) => {
                vec![Stop(number), NewAddress(number), Start(number), UpdateUrls, AwaitServing]
            }
            (false, _, Others::Running) => Vec::new(),
            (false, _, Others::Restarted) => vec![Stop(number), Start(number)],
            (false, _, Others::Retired) => vec![Stop(number)],
            _ => vec![Stop(number), Change(number), Start(number)],
        }
    }

    /// Merges the members' steps in the incident's order.
    fn schedule(&self, dice: &mut Dice, members: &[usize]) -> Vec<Step> {
        let mut scripts: Vec<_> = members.iter().map(|number| self.script(dice, *number)).collect();
        scripts.retain(|script| !script.is_empty());

        let mut merged = Vec::new();
        if self.order == Order::StopFirst {
            merged.extend(scripts.iter_mut().map(|script| script.remove(0)));

            let rewrites_members = matches!(self.action, Action::Restore(_) | Action::Force);
            if rewrites_members && self.follows_manual() && dice.one_in(3) {
                merged.extend(members.iter().copied().map(Step::NewAddress));
            }
            merged
                .extend(scripts.iter_mut().filter(|script| script.len() > 1).map(|script| script.remove(0)));
            scripts.retain(|script| !script.is_empty());
        }
        while !scripts.is_empty() {
            let next = if self.order == Order::Rolling { 0 } else { dice.below(scripts.len()) };
            merged.push(scripts[next].remove(0));
            scripts.retain(|script| !script.is_empty());
        }

        let watches_starts = self.order == Order::Rolling || dice.one_in(2);
        let mut steps = Vec::new();
        for step in merged {
            let watches = match step {
                Step::Start(_) => watches_starts,
                Step::Stop(_) => {
                    (self.order != Order::StopFirst || self.others == Others::Running) && dice.one_in(2)
                }
                _ => false,
            };
            steps.push(step);
            steps.extend(watches.then_some(Step::Watch));
        }
        steps.pop_if(|step| *step == Step::Watch);
        steps.dedup();
        steps
    }

    pub fn size(&self) -> usize {
        if self.others == Others::Absent { self.targets.len() } else { NODES }
    }

    pub fn wanted(&self) -> Wanted {
        let old_quorum_remains =
            self.targets.len() == 1 && matches!(self.others, Others::Running | Others::Restarted);
        match self.action {
            Action::Force if self.others != Others::Running => Wanted::Forced,
            Action::Restore(_) if !old_quorum_remains => Wanted::Snapshot,
            Action::Revert if !old_quorum_remains => Wanted::DiskCopy,
            Action::Wipe if self.others == Others::Absent => Wanted::Nothing,
            _ => Wanted::Current,
        }
    }

    /// Returns whether the members that run after the last step belong together, so that no refusal may remain.
    pub fn ends_without_conflict(&self) -> bool {
        let no_others_run = matches!(self.others, Others::Absent | Others::Retired);
        match self.action {
            _ if self.size() == 1 => true,
            Action::Restore(restore) => no_others_run && restore.identity != Identity::Omitted,
            Action::Force => no_others_run,
            Action::Revert => no_others_run && self.order == Order::StopFirst,
            Action::Wipe => false,
            _ => true,
        }
    }

    /// Returns whether the steps contain no mistake, not even in their order.
    pub fn follows_manual(&self) -> bool {
        self.ends_without_conflict() && (self.order == Order::StopFirst || !self.action.is_destructive())
    }
}
