//! The endpoints that the console uses: those from the command line, or other members' while none of those serves.
//!
//! The console never switches from TLS to a URL without TLS.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use client::{Credentials, Options};
use doctor::gather::{Access, glance};
use doctor::state::State;
use doctor::{Endpoint, Member, Observed, Seen};

use crate::outages::{Outage, Outages};

/// All sessions share this.
pub struct Endpoints {
    given: Access,
    learned: Mutex<Learned>,
}

#[derive(Default)]
struct Learned {
    /// The cluster that last answered at a given endpoint. An advertised URL, such as localhost, may lead to another.
    cluster_id: Option<u64>,
    /// The advertised URLs at which voters of that cluster have answered.
    spares: Vec<String>,
    /// The spares that are in use instead of the given endpoints.
    substitutes: Vec<String>,
    /// The URL at which each member has last answered.
    members: BTreeMap<u64, String>,
    /// The given endpoints that have led to a member, for which `members` may have a better URL.
    identified: BTreeSet<String>,
    /// The last member list that was read.
    roster: Vec<Member>,
    /// When the observation that read `roster` began.
    observed_at: Option<Instant>,
    outages: Outages,
}

impl Endpoints {
    pub fn new(given: Access) -> Self {
        Self { given, learned: Mutex::default() }
    }

    fn learned(&self) -> MutexGuard<'_, Learned> {
        self.learned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the endpoints for requests.
    pub fn active(&self) -> Vec<String> {
        let substitutes = self.learned().substitutes.clone();
        if substitutes.is_empty() { self.given.options.endpoints.clone() } else { substitutes }
    }

    /// Returns the given endpoints and their substitutes.
    pub fn shown(&self) -> Vec<String> {
        [&self.given.options.endpoints[..], &self.learned().substitutes].concat()
    }

    /// Returns one URL for each member that has answered, and the given endpoints that have not led to a member.
    pub fn of_members(&self) -> Vec<String> {
        let learned = self.learned();
        let unidentified =
            self.given.options.endpoints.iter().filter(|url| !learned.identified.contains(*url));
        learned.members.values().chain(unidentified).cloned().collect()
    }

    pub fn knows_members(&self) -> bool {
        !self.learned().members.is_empty()
    }

    pub fn has_spares(&self) -> bool {
        !self.learned().spares.is_empty()
    }

    pub fn outage(&self, member_id: u64) -> Option<Outage> {
        self.learned().outages.of(member_id)
    }

    /// Returns the doctor's settings for a user.
    pub fn access(&self, credentials: &Credentials, endpoints: Vec<String>) -> Access {
        let options = Options { endpoints, credentials: credentials.clone(), ..self.given.options.clone() };
        Access { options, ..self.given.clone() }
    }

    /// Looks at all members, and chooses the endpoints again.
    pub async fn observe(&self, credentials: &Credentials) -> Observed {
        let began = Instant::now();
        let mut observed = glance(self.access(credentials, self.shown())).await;
        if observed.roster().is_empty() && self.has_spares() {
            let all = [&self.given.options.endpoints[..], &self.learned().spares].concat();
            observed = glance(self.access(credentials, all)).await;
        }

        self.learn(&observed, began);

        // The member list needs a login, and a login needs a quorum.
        if observed.roster().is_empty()
            && let Some(survivor) =
                observed.endpoints.iter_mut().find(|endpoint| endpoint.missing_quorum().is_some())
        {
            survivor.members = Seen::Known(self.learned().roster.clone());
        }

        let members = observed.cluster().members;
        let mut learned = self.learned();
        if !learned.is_newer_than(began) {
            learned.outages.record(&members, observed.now);
        }
        observed
    }

    fn learn(&self, observed: &Observed, began: Instant) {
        let options = &self.given.options;
        let cluster = observed.cluster();
        let is_given = |endpoint: &&Endpoint| options.endpoints.contains(&endpoint.url);
        let answering = observed.endpoints.iter().filter(|endpoint| endpoint.member_id != 0);

        let mut learned = self.learned();
        if learned.is_newer_than(began) {
            return;
        }

        let cluster_id =
            answering.clone().find(is_given).map(|endpoint| endpoint.cluster_id).or(learned.cluster_id);
        if cluster_id != learned.cluster_id {
            *learned = Learned { cluster_id, ..Learned::default() };
        }
        if cluster.members.is_empty() {
            return;
        }

        learned.observed_at = Some(began);
        learned.roster = observed.roster().to_vec();
        learned.locate_members(observed, options);

        let voter_at = |endpoint: &Endpoint| cluster.voters().find(|voter| voter.id == endpoint.member_id);
        let usable = answering.filter(|endpoint| {
            let keeps_tls = options.safe_urls(std::slice::from_ref(&endpoint.url)).is_ok();
            keeps_tls && Some(endpoint.cluster_id) == cluster_id && voter_at(endpoint).is_some()
        });

        learned.spares.retain(|url| observed.roster().iter().any(|member| member.advertises(url)));
        for endpoint in usable.clone().filter(|endpoint| !is_given(endpoint)) {
            if !learned.spares.contains(&endpoint.url) {
                learned.spares.push(endpoint.url.clone());
            }
        }

        // Prefer sound members, and among equals the given endpoints.
        let is_sound =
            |endpoint: &&Endpoint| voter_at(endpoint).is_some_and(|voter| voter.state() == State::Sound);
        let has_sound = usable.clone().any(|endpoint| is_sound(&endpoint));
        let best: Vec<_> = usable.filter(|endpoint| is_sound(endpoint) || !has_sound).collect();
        learned.substitutes = match best.iter().any(is_given) {
            true => Vec::new(),
            false => best.iter().map(|endpoint| endpoint.url.clone()).collect(),
        };
    }
}

impl Learned {
    /// Observations overlap. A slow one must not bring back an endpoint that a later one has found dead.
    fn is_newer_than(&self, began: Instant) -> bool {
        self.observed_at.is_some_and(|observed_at| observed_at > began)
    }

    /// Prefers a member's own URL, because a given endpoint may be a load balancer. So may a URL that several members advertise.
    fn locate_members(&mut self, observed: &Observed, options: &Options) {
        let answering = observed.endpoints.iter().filter(|endpoint| endpoint.member_id != 0);
        let is_same_cluster = |endpoint: &Endpoint| Some(endpoint.cluster_id) == self.cluster_id;
        let is_given = |endpoint: &Endpoint| options.endpoints.contains(&endpoint.url);
        let keeps_tls = |endpoint: &Endpoint| options.safe_urls(std::slice::from_ref(&endpoint.url)).is_ok();
        let is_shared = |endpoint: &Endpoint| {
            observed.roster().iter().filter(|member| member.advertises(&endpoint.url)).count() > 1
        };

        let mut members = BTreeMap::new();
        for member in observed.roster() {
            let is_member =
                |endpoint: &Endpoint| is_same_cluster(endpoint) && endpoint.member_id == member.id;
            let usable = answering
                .clone()
                .filter(|endpoint| is_member(endpoint) && (is_given(endpoint) || keeps_tls(endpoint)));
            let best = usable.min_by_key(|endpoint| (is_shared(endpoint), !member.advertises(&endpoint.url)));

            // A member that is down keeps its URL, until another server answers there.
            let is_free = |url: &&String| !answering.clone().any(|endpoint| endpoint.url == **url);
            let url = best.map(|endpoint| &endpoint.url).or(self.members.get(&member.id).filter(is_free));
            members.extend(url.map(|url| (member.id, url.clone())));
        }

        for endpoint in answering.filter(|endpoint| is_given(endpoint)) {
            match is_same_cluster(endpoint) && members.contains_key(&endpoint.member_id) {
                true => self.identified.insert(endpoint.url.clone()),
                false => self.identified.remove(&endpoint.url),
            };
        }
        self.members = members;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use doctor::{Member, Seen, Status};

    use super::*;

    #[test]
    fn a_substitute_keeps_tls_and_belongs_to_the_same_cluster() {
        let urls = ["https://given:1", "https://spare:1", "http://plain:1", "https://localhost:1"];
        let member =
            |(url, id): (&str, u64)| Member { id, client_urls: vec![url.to_owned()], ..Member::default() };
        let endpoint = |(url, id): (&str, u64)| Endpoint {
            url: url.to_owned(),
            member_id: id,
            cluster_id: if url.contains("localhost") { 8 } else { 7 },
            status: Seen::Known(Status::default()),
            members: Seen::Known(urls.into_iter().zip(1..).map(member).collect()),
            ..Endpoint::default()
        };
        let all =
            Observed { endpoints: urls.into_iter().zip(1..).map(endpoint).collect(), ..Observed::default() };
        let without_first = Observed { endpoints: all.endpoints[1..].to_vec(), ..Observed::default() };

        let endpoints = Endpoints::new(Access {
            options: Options::new([urls[0]]),
            tls: Default::default(),
            patience: Default::default(),
        });
        for (observed, expected) in [(&all, urls[0]), (&without_first, urls[1]), (&all, urls[0])] {
            endpoints.learn(observed, Instant::now());
            assert_eq!(endpoints.active(), [expected]);
            assert_eq!(endpoints.of_members(), urls[..2], "a member that is down stays listed");
        }

        let earlier = Instant::now();
        endpoints.learn(&without_first, earlier + Duration::from_secs(1));
        endpoints.learn(&all, earlier);
        assert_eq!(endpoints.active(), [urls[1]], "an observation that was overtaken changes nothing");
    }

    #[test]
    fn a_load_balancer_that_all_members_advertise_replaces_no_given_endpoint() {
        let (given, balancer) = (["http://m1:1", "http://m2:1"], "http://balancer:1");
        let member = |id| Member { id, client_urls: vec![balancer.to_owned()], ..Member::default() };
        let endpoint = |(url, member_id): (&str, u64)| Endpoint {
            url: url.to_owned(),
            member_id,
            cluster_id: 7,
            status: Seen::Known(Status::default()),
            members: Seen::Known(vec![member(1), member(2)]),
            ..Endpoint::default()
        };
        let answers = [(given[0], 1), (given[1], 2), (balancer, 2)].map(endpoint);

        let endpoints = Endpoints::new(Access {
            options: Options::new(given),
            tls: Default::default(),
            patience: Default::default(),
        });
        endpoints.learn(&Observed { endpoints: answers.to_vec(), ..Observed::default() }, Instant::now());
        assert_eq!(endpoints.of_members(), given);
    }
}
