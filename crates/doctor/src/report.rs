//! The report: the ranked findings, and the checks that could not run.

use serde::Serialize;

use crate::cause::{Cause, Depth, Section, cause, causes};
use crate::finding::{Finding, Level};
use crate::judge::judge;
use crate::judge::prefixes::is_filling;
use crate::keys::{Sizes, Writes};
use crate::observed::{Endpoint, HASH_ON_REQUEST, NOT_REQUESTED, Observed};
use crate::rank::rank;
use crate::state::{self, State, Summary};

/// The error for a name that is neither a code nor a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownCause(pub String);

impl std::error::Error for UnknownCause {}

impl std::fmt::Display for UnknownCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} is not a known problem code or section name: see `etcdctl doctor --list`", self.0)
    }
}

/// The causes that were selected with `--only` and `--skip`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// Codes or section names. Empty means all.
    only: Vec<String>,
    skip: Vec<String>,
}

impl Choice {
    /// Selects causes by code or section name.
    ///
    /// # Errors
    /// A name is neither a code nor a section.
    pub fn new(only: &[String], skip: &[String]) -> Result<Self, UnknownCause> {
        for word in only.iter().chain(skip) {
            if cause(word).is_none() && !Section::ALL.iter().any(|section| section.name() == word) {
                return Err(UnknownCause(word.clone()));
            }
        }
        Ok(Self { only: only.to_vec(), skip: skip.to_vec() })
    }

    /// Returns whether this cause is selected.
    pub fn wants(&self, cause: &Cause) -> bool {
        let named =
            |words: &[String]| words.iter().any(|word| word == cause.code || word == cause.section().name());
        (self.only.is_empty() || named(&self.only)) && !named(&self.skip)
    }

    /// Returns whether `--only` explicitly selects this cause or its section.
    pub fn names(&self, code: &str) -> bool {
        !self.only.is_empty() && cause(code).is_some_and(|cause| self.wants(cause))
    }

    /// Returns whether any selected check needs more than the client API, and may therefore need a second metrics
    /// sample.
    pub(crate) fn wants_counters(&self) -> bool {
        causes().any(|cause| self.wants(cause) && cause.depth != Depth::Port)
    }
}

/// A check that could not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unseen {
    pub what: String,
    /// The reason why it could not run.
    pub why: String,
}

/// The doctor's result.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// Whether the result is a clean pass: writes are accepted, all members are sound, all checks ran, and there are no findings.
    pub well: bool,
    /// Whether the cluster accepts writes. `None` if only files were examined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_writes: Option<state::Writes>,
    /// The state of each member in the member list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<Summary>,
    /// The names or data directories of the members that were examined.
    pub members: Vec<String>,
    /// The root causes with their consequences, the most urgent first.
    pub findings: Vec<Finding>,
    /// The checks that could not run.
    pub unseen: Vec<Unseen>,
    /// The result of `--big-keys`. It is included even if there is no finding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sizes: Option<Sizes>,
    /// The result of `--hot-keys`. It is included even if there is no finding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes: Option<Writes>,
}

impl Report {
    /// Runs the checks on the observations and ranks the selected findings.
    pub fn new(observed: &Observed, choice: &Choice) -> Self {
        Self::with_cas(observed, choice, &[])
    }

    /// Appends what `note` says about each suggested command to its line, as a comment.
    pub fn with_notes(mut self, note: fn(&str) -> Option<String>) -> Self {
        let mut pending: Vec<_> = self.findings.iter_mut().collect();
        while let Some(finding) = pending.pop() {
            let with_note = |command: &str| match note(command) {
                Some(note) => format!("{command} # {note}"),
                None => command.to_owned(),
            };
            finding.next = finding.next.split('\n').map(with_note).collect::<Vec<_>>().join("\n");
            pending.extend(&mut finding.consequences);
        }
        self
    }

    /// Like [`Report::new`], and also checks the CAs that the client trusts.
    pub fn with_cas(observed: &Observed, choice: &Choice, cas: &[client::tls::expiry::Validity]) -> Self {
        let found = judge(observed).into_iter().chain(crate::judge::tls_files::own_cas(cas, observed.now));
        let found = found.filter(|finding| choice.wants(finding.cause)).collect();
        let findings = rank(found);
        let running: Vec<_> = observed.servers().into_iter().map(|server| observed.name(server.id)).collect();
        let stopped = observed.files.iter().filter(|files| files.content.known().is_some());
        let knows_all = running.is_empty() || !observed.roster().is_empty();
        let members: Vec<_> = running.into_iter().chain(stopped.map(|files| files.path.clone())).collect();
        let unseen = unseen(observed, &findings);
        let is_complete = knows_all && unseen.iter().all(|unseen| unseen.why.ends_with(HASH_ON_REQUEST));

        let cluster = observed.cluster();
        let cluster_writes = (!observed.endpoints.is_empty()).then(|| cluster.writes());
        let states = cluster.summaries();
        let is_sound = cluster_writes.as_ref().is_none_or(|writes| writes.accepted == Some(true))
            && states.iter().all(|member| member.state == State::Sound);

        Self {
            well: findings.is_empty() && !members.is_empty() && is_complete && is_sound,
            cluster_writes,
            states,
            members,
            findings,
            unseen,
            sizes: observed.sizes.known().cloned(),
            writes: observed.writes.known().cloned(),
        }
    }

    /// Returns the highest level of all findings.
    pub fn worst(&self) -> Option<Level> {
        self.findings.iter().map(Finding::worst).max()
    }

    /// Returns the number of findings with this level, including consequences.
    pub fn count(&self, level: Level) -> usize {
        self.findings.iter().flat_map(Finding::all).filter(|finding| finding.level == level).count()
    }
}

fn unseen(observed: &Observed, findings: &[Finding]) -> Vec<Unseen> {
    let mut found: Vec<Unseen> = Vec::new();
    let mut add = |what: String, why: Option<&str>| {
        // A check that was not requested is not reported as missing.
        if let Some(why) = why.filter(|why| *why != NOT_REQUESTED)
            && !found.iter().any(|known| known.what == what)
        {
            found.push(Unseen { what, why: why.to_owned() });
        }
    };
    // Skip the endpoints that refused the doctor's credentials, because they already have a `login-wanted` finding.
    let asked =
        observed.endpoints.iter().filter(|endpoint| endpoint.answers() && endpoint.wanted_login().is_none());
    for endpoint in asked {
        let url = &endpoint.url;
        add(format!("the status of {url}"), endpoint.status.unseen());
        // A learner rejects some requests with "not supported for learner". Do not list them as unchecked if the voting
        // members have provided the information.
        let is_covered =
            endpoint.status.known().is_some_and(|status| status.is_learner) && !observed.roster().is_empty();
        let unless_covered = |why: &&str| !(is_covered && why.contains("not supported for learner"));
        add(format!("the member list of {url}"), endpoint.members.unseen().filter(unless_covered));
        add(format!("the metrics of {url}"), endpoint.metrics.unseen());
        add(format!("the data hash of {url}"), endpoint.hash.unseen().filter(unless_covered));
        add(format!("the leases of {url}"), endpoint.leases.unseen().filter(unless_covered));
    }
    // A member that did not respond normally has a finding. If that finding was filtered out by `--only` or `--skip`,
    // list the member as unchecked instead.
    let is_reported =
        |name: &String| findings.iter().flat_map(Finding::all).any(|finding| finding.members.contains(name));
    for member in observed.roster().iter().filter(|member| observed.server(member.id).is_none()) {
        let name = observed.name(member.id);
        let endpoint = observed.endpoints.iter().find(|endpoint| member.is_at(endpoint));
        if !is_reported(&name) {
            let why = match endpoint {
                Some(endpoint) => Endpoint::reason(endpoint),
                None if observed.unasked.contains(&member.id) => {
                    client::internal::CREDENTIALS_WITHHELD.to_owned()
                }
                None => "it has no reachable client URL".to_owned(),
            };
            add(format!("member {name}"), Some(&why));
        }
    }
    add("this machine".to_owned(), observed.host.unseen());
    add("key sizes".to_owned(), observed.sizes.unseen());
    add("write rates".to_owned(), observed.writes.unseen());
    // The largest prefix matters only while the database is filling up.
    add("the largest prefixes".to_owned(), observed.large_prefix.unseen().filter(|_| is_filling(observed)));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_follows_the_commands_of_causes_and_consequences() {
        let mut cause = Finding::error("no-space", "", "etcd --flag\nls");
        cause.consequences =
            vec![Finding::warning("holes", "", "etcd --other"), Finding::warning("growth", "", "ls")];
        let report =
            Report { findings: vec![cause], ..Report::new(&Observed::default(), &Choice::default()) };

        let noted = report.with_notes(|next| Some(format!("key {}", next.split_once("--")?.1)));

        let commands: Vec<_> = noted.findings[0].all().into_iter().map(|finding| &finding.next).collect();
        assert_eq!(commands, ["etcd --flag # key flag\nls", "etcd --other # key other", "ls"]);
    }
}
