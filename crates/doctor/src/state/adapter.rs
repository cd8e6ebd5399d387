//! Builds a [`Cluster`] from observations. etcd and retcd before 0.5.0 have no report, so this module fills one in from
//! their status and metrics.
//!
//! | Fact | Source without a report |
//! |---|---|
//! | Health | A linearizable read, which fails if the WAL is stalled. etcd is assumed to have no damage. |
//! | Links | `/metrics`, or the report of the member at the other end. A read shows the link to the leader. |
//! | Start time, which dates a comparison of the data | `/metrics`. Without it, a restart is not noticed. |
//! | Free disk space, and deleted files | Not checked. |
//! | A stall of only the database | Not noticed until reads fail. |
//!
//! With `--listen-client-http-urls`, the advertised URL has no `/metrics`. If no login is possible, `/readyz` and
//! `/health` can show that the cluster accepts writes, but not that a member is healthy.

use client::internal::Encryption;
use client::proto::retcdpb::member_report::{self, CatchUp, Comparison, Links, Rollback};
use types::Version;

use super::{Cluster, Contact, Health, Member, MemberReport, Obstacle, Product, Quarantine};
use crate::judge::{members, reach, space};
use crate::metrics::{Metrics, Samples};
use crate::observed::{self, Backup, Endpoint, Observed, Seen, Status, is_from_learner, is_refusal};
use crate::text::plain;

/// The first retcd release that has a report.
const REPORTS_SINCE: Version = Version::new(0, 5, 0);

impl Observed {
    /// Returns the input of the verdicts.
    pub fn cluster(&self) -> Cluster {
        let members: Vec<_> = self.roster().iter().map(|member| self.describe(member)).collect();
        let conflicts =
            reach::clusters(self).into_iter().chain(reach::duplicates(self)).chain(members::lists(self));
        let reported_auth = members.iter().find_map(|member| member.report.as_ref()?.is_auth_enabled);

        let refusal = self.endpoints.iter().find_map(|endpoint| {
            endpoint.wanted_login().or(endpoint.members.unseen().filter(|reason| is_refusal(reason)))
        });
        let readiness = self
            .endpoints
            .iter()
            .filter_map(|endpoint| Some((endpoint.url.clone(), endpoint.readiness.clone()?)));
        let is_learner = |endpoint: &Endpoint| {
            [endpoint.members.unseen(), endpoint.status.unseen()].into_iter().flatten().any(is_from_learner)
        };

        Cluster {
            has_only_learner_endpoints: !self.endpoints.is_empty() && self.endpoints.iter().all(is_learner),
            conflicts: conflicts.map(Obstacle::from).collect(),
            test_entry: self.test_entry.clone(),
            is_auth_enabled: reported_auth.or(self.is_auth_enabled),
            refused_login: refusal
                .filter(|_| members.iter().all(|member| member.report.is_none()))
                .map(str::to_owned),
            readiness: readiness.collect(),
            members,
        }
    }

    /// Returns what is unknown about the TLS of a running member after a restart. None of it is an obstacle.
    pub fn unchecked_tls(&self, id: u64) -> Vec<String> {
        let Some(report) = self.report(id) else { return Vec::new() };
        let listed = self.roster().iter().filter(|member| member.id == id);
        let mut urls = listed.flat_map(|member| member.peer_urls.iter().chain(&member.client_urls));

        let texts = match report.tls {
            Some(tls) => tls.unchecked,
            None if urls
                .any(|url| client::internal::Endpoint::parse(url).encryption == Encryption::Always) =>
            {
                vec![
                    "its TLS files. Only retcd after 0.6.0 reports on them, and only to the root role"
                        .to_owned(),
                ]
            }
            None => Vec::new(),
        };
        texts.iter().map(|text| plain(&format!("{}: {text}", self.name(id)))).collect()
    }

    /// Returns the report of the member with this ID.
    pub(crate) fn report(&self, id: u64) -> Option<MemberReport> {
        match self.roster().iter().find(|member| member.id == id) {
            Some(member) => self.endpoint_of(member)?.member_report(),
            None => self.server(id)?.endpoint.member_report(),
        }
    }

    /// Returns the name and the report of each member that has returned its status.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (String, MemberReport)> {
        self.servers().into_iter().filter_map(|server| Some((self.name(server.id), self.report(server.id)?)))
    }

    /// Returns the best source of facts about a member. A proxy can send each request to another member.
    fn endpoint_of(&self, member: &observed::Member) -> Option<&Endpoint> {
        let rank = |endpoint: &&Endpoint| {
            let advertisers = self.roster().iter().filter(|other| other.advertises(&endpoint.url));
            let is_own = advertisers.map(|other| other.id).eq([member.id]);
            (endpoint.report.is_some(), endpoint.status.known().is_some(), is_own, endpoint.is_open())
        };
        self.endpoints.iter().rev().filter(|endpoint| member.is_at(endpoint)).max_by_key(rank)
    }

    fn describe(&self, member: &observed::Member) -> Member {
        Member {
            id: member.id,
            name: self.name(member.id),
            is_learner: member.is_learner,
            report: self.report(member.id),
            contact: self.contact(member),
        }
    }

    fn contact(&self, member: &observed::Member) -> Contact {
        let is_unasked = self.unasked.contains(&member.id);
        if is_unasked && self.runs(member) {
            return Contact::Hidden(client::internal::CREDENTIALS_WITHHELD.to_owned());
        }
        let Some(endpoint) = self.endpoint_of(member) else {
            return match member.client_urls.is_empty() {
                true => Contact::Silent("it has never started".to_owned()),
                false if is_unasked => {
                    self.without_answer(member.id, client::internal::CREDENTIALS_WITHHELD.to_owned())
                }
                false => self.without_answer(member.id, "it has no client URL of its own".to_owned()),
            };
        };
        let has_status = endpoint.status.known().is_some();

        match (&endpoint.read_seconds, &endpoint.readiness) {
            _ if member.is_learner && has_status => Contact::Untested,
            // A learner accepts no password, and fails /readyz.
            (_, Some(_)) if member.is_learner => Contact::Hidden(endpoint.reason()),
            (_, Some(Ok(()))) => Contact::Confirmed,
            (_, Some(Err(reason))) => Contact::Failed(reason.clone()),
            (Seen::Known(_), None) if has_status => Contact::Confirmed,
            (Seen::Unseen(reason), None) if has_status && !is_refusal(reason) => {
                Contact::Failed(format!("a linearizable read fails: {reason}"))
            }
            _ if has_status => Contact::Untested,
            _ if endpoint.wanted_login().is_some() => Contact::Hidden(endpoint.reason()),
            // etcd with a hung database still lists the members.
            _ if endpoint.answers() => {
                Contact::Failed(format!("a status request fails: {}", endpoint.reason()))
            }
            // It hangs, has not been admitted, or abstains after losing entries. Its peer links prove nothing.
            _ if endpoint.is_silent() && !endpoint.reason().contains("does not use TLS") => {
                Contact::Silent(endpoint.reason())
            }
            _ => self.without_answer(member.id, endpoint.reason()),
        }
    }

    fn without_answer(&self, id: u64, reason: String) -> Contact {
        if self.has_connection_to(id) { Contact::Hidden(reason) } else { Contact::Silent(reason) }
    }

    /// Returns whether any member reports a connection to the member `id`.
    pub(crate) fn has_connection_to(&self, id: u64) -> bool {
        self.reports().any(|(_, report)| report.links.is_some_and(|links| links.connected.contains(&id)))
    }
}

impl Endpoint {
    pub(crate) fn product(&self) -> Product {
        match (self.own_samples(), self.backup.known()) {
            _ if self.report.is_some() => Product::Retcd,
            (Some(samples), _) if samples.last.is_from_retcd() => Product::Retcd,
            (Some(_), _) | (None, Some(Backup::Unsupported)) => Product::Etcd,
            // The port serves only gRPC, and has retcd's backup service.
            (None, Some(_)) => Product::Retcd,
            (None, None) => Product::Unknown,
        }
    }

    /// Returns the metrics, unless a load balancer has fetched them from another member.
    fn own_samples(&self) -> Option<&Samples> {
        self.metrics.known().filter(|samples| {
            let ids = samples.last.by("etcd_server_id", "server_id");
            ids.is_empty() || ids.contains_key(&*format!("{:x}", self.member_id))
        })
    }

    pub(crate) fn member_report(&self) -> Option<MemberReport> {
        self.report.clone().or_else(|| Some(self.adapt(self.status.known()?)))
    }

    fn adapt(&self, status: &Status) -> MemberReport {
        let product = self.product();
        let samples = self.own_samples();
        let metrics = samples.map(|samples| &samples.last);

        // The storage version follows the cluster version, and only 3.5 has none.
        let versions = [&self.cluster_version, &status.storage_version, &status.version];
        let cluster_version =
            versions.into_iter().find(|version| !version.is_empty()).cloned().unwrap_or_default();
        let minor = |version: &str| version.parse().ok().map(Version::without_patch);
        let has_rollback = product == Product::Retcd && minor(&cluster_version) == minor(&status.version);

        let product_version = match product {
            Product::Etcd => Some(status.version.as_str()),
            _ => metrics.and_then(|metrics| metrics.by("retcd_build_info", "version").into_keys().next()),
        };
        // The request for the report has failed, and the metrics omit some faults.
        let lacks_own_report = product == Product::Retcd
            && product_version.and_then(|version| version.parse().ok()) >= Some(REPORTS_SINCE);
        let quota = status.quota_bytes.or_else(|| space::counted_quota(samples?));

        MemberReport {
            member_id: self.member_id,
            product: product.into(),
            product_version: product_version.unwrap_or_default().to_owned(),
            etcd_version: status.version.clone(),
            cluster_version,
            start_time: metrics
                .and_then(|metrics| metrics.value("process_start_time_seconds"))
                .map(|time| time.ceil() as i64),
            leader: status.leader,
            commit_index: status.index,
            applied_index: status.applied,
            alarms: status.alarms.iter().map(|alarm| alarm.kind.clone()).collect(),
            is_auth_enabled: None,
            file_bytes: status.size_bytes,
            in_use_bytes: status.in_use_bytes,
            quota_bytes: quota.map(|bytes| if bytes == 0 { space::DEFAULT_QUOTA } else { bytes }),
            free_disk_bytes: None,
            // etcd has no quarantine, and a stalled WAL fails its linearizable reads.
            health: samples
                .filter(|_| !lacks_own_report)
                .map(health)
                .or((product == Product::Etcd).then(Health::default)),
            links: metrics.and_then(links),
            catch_up: metrics.map(|metrics| CatchUp {
                snapshot_bytes: count(metrics, "retcd_catch_up_snapshot_remaining_bytes"),
                wal_bytes: count(metrics, "retcd_catch_up_wal_bytes"),
            }),
            comparisons: metrics.map(comparisons).unwrap_or_default(),
            backup: self
                .backup
                .known()
                .map(|backup| member_report::Backup { is_enabled: matches!(backup, Backup::On(_)) }),
            rollback: metrics.filter(|_| has_rollback).map(rollback),
            tls: None,
        }
    }
}

fn count(metrics: &Metrics, name: &str) -> u64 {
    metrics.value(name).unwrap_or_default() as u64
}

fn health(samples: &Samples) -> Health {
    let metrics = &samples.last;
    let damaged_pages = count(metrics, "retcd_backend_damaged_pages");
    let damaged_wal_segments = count(metrics, "retcd_wal_damaged_segments");
    let is_damaged = damaged_pages > 0 || damaged_wal_segments > 0;

    let quarantine = match count(metrics, "retcd_member_quarantined") {
        0 => Quarantine::None,
        _ if damaged_pages > 0 => Quarantine::Damage,
        _ => Quarantine::Outvoted,
    };
    Health {
        wal_pending_seconds: samples.value("retcd_wal_pending_write_age_seconds").unwrap_or_default(),
        damaged_pages,
        damaged_wal_segments,
        quarantine: quarantine.into(),
        repairs: count(metrics, "retcd_self_repairs_total"),
        kept_damaged_bytes: count(metrics, "retcd_kept_damaged_files_bytes"),
        restart_obstacle: if is_damaged { "its files are damaged" } else { "" }.to_owned(),
        ..Health::default()
    }
}

/// A peer that has never been connected has no series.
fn links(metrics: &Metrics) -> Option<Links> {
    let peers = metrics.by("etcd_network_active_peers", "Remote");
    let connected = peers
        .iter()
        .filter(|(_, count)| **count > 0.0)
        .filter_map(|(id, _)| u64::from_str_radix(id, 16).ok());
    (!peers.is_empty()).then(|| Links { connected: connected.collect() })
}

fn comparisons(metrics: &Metrics) -> Vec<Comparison> {
    const TIME: &str = "retcd_member_last_compared_timestamp_seconds";

    let with = |peer: &str| {
        let time_of = |result| metrics.labelled(TIME, &[("result", result), ("server_id", peer)]);
        let revision = metrics.labelled("retcd_member_last_compared_revision", &[("server_id", peer)]);
        Some(Comparison {
            peer: u64::from_str_radix(peer, 16).ok()?,
            is_same: time_of("different").is_none(),
            revision: revision.unwrap_or_default() as i64,
            time: time_of("different").or(time_of("same"))? as i64,
        })
    };
    metrics.by(TIME, "server_id").into_keys().filter_map(with).collect()
}

fn rollback(metrics: &Metrics) -> Rollback {
    let warning =
        "this retcd release does not check all settings: run the current `etcd preflight` there first";
    Rollback {
        changes: metrics.by("retcd_rollback_setting_info", "change").into_keys().map(str::to_owned).collect(),
        warnings: vec![warning.to_owned()],
    }
}
