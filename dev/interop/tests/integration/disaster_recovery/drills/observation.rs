//! Finds out which members serve, which refuse, and whether those that serve are one cluster with the same data.

use std::time::{Duration, Instant};

use super::client::{Client, Keys, WRITE_TIMEOUT};
use super::node::{Node, Refusal};
use super::site::{Site, TIMEOUT};

/// How long members get to serve before the operator looks at them. A member that is merely slow causes no failure: the
/// operator acts only on a refusal or a divergence, and waits for a quorum that can still form.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long upstream members may neither serve nor exit. They do not say what they wait for.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(12);

pub struct Observation {
    /// The members that serve, grouped by their data and member lists. The largest group is first.
    pub groups: Vec<Vec<usize>>,
    pub refusals: Vec<(usize, Refusal)>,
    /// The members that neither serve nor give a reason.
    pub silent: Vec<usize>,
}

/// What one member serves.
struct View {
    number: usize,
    member_ids: Vec<u64>,
    earlier: Keys,
    later: Keys,
}

impl View {
    /// Keys are written once and never deleted, so a linearizable read must contain the result of every earlier one.
    fn agrees_with(&self, other: &Self) -> bool {
        let precedes = |earlier: &Keys, later: &Keys| {
            earlier.iter().all(|(key, revision)| later.get(key) == Some(revision))
        };
        self.member_ids == other.member_ids
            && precedes(&self.earlier, &other.later)
            && precedes(&other.earlier, &self.later)
    }
}

impl Observation {
    /// Waits until the cluster is healthy or the operator has a reason to act, or else until the timeout.
    pub fn settled(site: &mut Site, must_serve: bool) -> anyhow::Result<Self> {
        let begun = Instant::now();
        loop {
            let seen = Self::take(site)?;
            let has_retcd = |members: &[usize]| members.iter().any(|number| !site.nodes[*number].is_upstream);

            let timeout = if seen.is_divergent() {
                // A retcd member may still quarantine itself.
                let is_tie = seen.groups[0].len() == 1;
                if has_retcd(&seen.groups[usize::from(!is_tie)..].concat()) {
                    TIMEOUT
                } else {
                    Duration::ZERO
                }
            } else if seen.is_healthy() {
                Duration::ZERO
            } else if seen.refusals.iter().any(|(_, refusal)| !refusal.has_exited || refusal.seen > begun) {
                // Members without a reason may only need an election.
                if seen.silent.len() > 1 { 2 * WATCH_TIMEOUT } else { Duration::ZERO }
            } else if must_serve || has_retcd(&seen.silent) {
                TIMEOUT
            } else {
                UPSTREAM_TIMEOUT
            };

            if begun.elapsed() >= timeout {
                site.note(&seen.to_string());
                return Ok(seen);
            }
            if seen.is_divergent() {
                site.watch(WATCH_TIMEOUT, |_| false)?;
            }
        }
    }

    pub fn take(site: &mut Site) -> anyhow::Result<Self> {
        let since = Instant::now();
        let serves = |node: &Node| node.has_served_since(since);
        site.watch(WATCH_TIMEOUT, |site| site.select(serves) == site.enabled())?;

        let views = read_views(site, site.select(serves));
        let mut groups: Vec<Vec<&View>> = Vec::new();
        for view in &views {
            match groups.iter_mut().find(|group| group.iter().all(|other| other.agrees_with(view))) {
                Some(group) => group.push(view),
                None => groups.push(vec![view]),
            }
        }
        groups.sort_by_key(|group| std::cmp::Reverse(group.len()));

        let groups = groups.iter().map(|group| group.iter().map(|view| view.number).collect()).collect();
        let mut seen = Self { groups, refusals: Vec::new(), silent: Vec::new() };
        for number in site.enabled() {
            match &site.nodes[number].refusal {
                _ if views.iter().any(|view| view.number == number) => {}
                Some(refusal) => seen.refusals.push((number, refusal.clone())),
                None => seen.silent.push(number),
            }
        }
        Ok(seen)
    }

    pub fn is_divergent(&self) -> bool {
        self.groups.len() > 1
    }

    pub fn is_healthy(&self) -> bool {
        self.groups.len() == 1 && self.refusals.is_empty() && self.silent.is_empty()
    }
}

/// Reads from all members, and then from all again. Omits a member that fails to answer.
fn read_views(site: &Site, members: Vec<usize>) -> Vec<View> {
    let first_pass = members.into_iter().filter_map(|number| {
        let mut client = Client::new(site.nodes[number].member.authority(), 2 * WRITE_TIMEOUT);
        Some((number, client.keys().ok()?, client))
    });

    let second_pass =
        first_pass.collect::<Vec<_>>().into_iter().filter_map(|(number, earlier, mut client)| {
            let mut member_ids: Vec<u64> = client.members().ok()?.1.iter().map(|member| member.id).collect();
            member_ids.sort_unstable();
            Some(View { number, member_ids, earlier, later: client.keys().ok()? })
        });
    second_pass.collect()
}

impl std::fmt::Display for Observation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "serving {:?}, silent {:?}", self.groups, self.silent)?;
        self.refusals.iter().try_for_each(|(number, refusal)| write!(out, ", n{number} {}", refusal.reason))
    }
}
