//! Tests all checks. The healthy cluster must have no findings. Each example changes it to provoke one cause, which
//! must then be the only root cause.

use std::collections::BTreeSet;

use super::judge;
use crate::cause::causes;
use crate::finding::Finding;
use crate::keys::{Key, KeySize, KeyWrites, Sizes, Writes};
use crate::metrics::{Metrics, Samples};
use crate::observed::*;
use crate::rank::rank;
use crate::report::{Choice, Report};

const NOW: i64 = 1_800_000_000;
const DAY: i64 = 86_400;

fn url(number: u64) -> String {
    format!("http://127.0.0.1:{number}2379")
}

fn healthy() -> Observed {
    healthy_of(3)
}

pub(crate) fn healthy_of(count: u64) -> Observed {
    let member = |id| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://127.0.0.1:{id}2380")],
        client_urls: vec![url(id)],
        is_learner: false,
    };
    let endpoint = |id| Endpoint {
        url: url(id),
        member_id: id,
        cluster_id: 7,
        addresses: Seen::Known(vec![(format!("127.0.0.1:{id}2379"), Seen::Known(()))]),
        status: Seen::Known(Status {
            version: "3.6.1".to_owned(),
            leader: 1,
            index: 20_000,
            applied: 20_000,
            revision: 500,
            size_bytes: 50 << 20,
            in_use_bytes: 40 << 20,
            quota_bytes: Some(2 << 30),
            ..Status::default()
        }),
        members: Seen::Known((1..=count).map(member).collect()),
        read_seconds: Seen::Known(0.001),
        clock_ahead_seconds: Seen::Known(0.2),
        metrics: Seen::Known(Samples { seconds: 60.0, uptime_seconds: Some(1e5), ..Samples::default() }),
        hash: Seen::Known(Hash { revision: 500, compact_revision: 100, hash: 5 }),
        ..Endpoint::default()
    };
    Observed { now: NOW, endpoints: (1..=count).map(endpoint).collect(), ..Observed::default() }
}

impl Observed {
    pub(crate) fn status(&mut self, number: usize) -> &mut Status {
        let Seen::Known(status) = &mut self.endpoints[number].status else { panic!("no status") };
        status
    }

    pub(crate) fn statuses(&mut self, change: impl Fn(&mut Status)) {
        (0..self.endpoints.len()).for_each(|number| change(self.status(number)));
    }

    /// Changes the member list that every member reports.
    pub(crate) fn lists(&mut self, change: impl Fn(&mut Vec<Member>)) {
        for endpoint in &mut self.endpoints {
            let Seen::Known(list) = &mut endpoint.members else { panic!("no members") };
            change(list);
        }
    }

    pub(crate) fn counts(&mut self, number: usize, first: &str, last: &str) {
        let Seen::Known(samples) = &mut self.endpoints[number].metrics else { panic!("no metrics") };
        (samples.first, samples.last) = (Metrics::parse(first), Metrics::parse(last));
    }

    pub(crate) fn close(&mut self, number: usize, reason: &str) {
        let old = &self.endpoints[number];
        let address = (old.url.clone(), Seen::Unseen(reason.to_owned()));
        let (url, advertised_by) = (old.url.clone(), old.advertised_by);
        self.endpoints[number] =
            Endpoint { url, advertised_by, addresses: Seen::Known(vec![address]), ..Endpoint::default() };
    }

    /// Makes an endpoint accept connections, with this result for the TLS handshake.
    fn handshake(&mut self, number: usize, result: Result<(), &str>) {
        let open = self.endpoints[number].addresses.clone();
        self.close(number, "");
        let endpoint = &mut self.endpoints[number];
        (endpoint.addresses, endpoint.encrypted, endpoint.handshake) = (open, true, result.into());
    }

    fn certificate(&mut self, days: i64) {
        let shown =
            Certificate { title: "m1".to_owned(), not_after: NOW + days * DAY, ..Certificate::default() };
        let endpoint = &mut self.endpoints[0];
        (endpoint.encrypted, endpoint.handshake, endpoint.certificate) =
            (true, Seen::Known(()), Seen::Known(shown));
    }

    /// All members back up to one archive, which m1 keeps up to date.
    fn backups(&mut self, change: impl Fn(&mut BackupStatus)) {
        let now = NOW as u64 * 1000;
        let mut status = BackupStatus {
            url: "s3://bucket/path".to_owned(),
            shipper: 1,
            stored_index: 19_990,
            stored_until: now - 500,
            last_full: now - 3_600_000,
            window_start: now - 7_200_000,
            errors: Vec::new(),
        };
        change(&mut status);
        self.endpoints.iter_mut().for_each(|e| e.backup = Seen::Known(Backup::On(status.clone())));
    }

    fn backup(&mut self, number: usize) -> &mut BackupStatus {
        let Seen::Known(Backup::On(status)) = &mut self.endpoints[number].backup else { panic!("no backup") };
        status
    }

    fn uptime(&mut self, number: usize, seconds: f64) {
        let Seen::Known(samples) = &mut self.endpoints[number].metrics else { panic!("no metrics") };
        samples.uptime_seconds = Some(seconds + samples.seconds);
    }

    /// All peer ports are open and have valid certificates. All members are connected, except for these pairs.
    pub(crate) fn peers(&mut self, broken: &[[u64; 2]]) {
        let count = self.endpoints.len() as u64;
        for id in 1..=count {
            let line = |other: u64| {
                let is_up = !broken.contains(&[id.min(other), id.max(other)]);
                format!("etcd_network_active_peers{{Remote=\"{other}\"}} {}\n", u8::from(is_up))
            };
            let page: String = (1..=count).filter(|other| *other != id).map(line).collect();
            self.counts(id as usize - 1, &page, &page);
            self.peer_ports.push(PeerPort {
                url: format!("https://127.0.0.1:{id}2380"),
                member_id: id,
                connection: Seen::Known(()),
                certificate: Seen::Known(PeerCertificate {
                    certificate: Certificate { not_after: NOW + 90 * DAY, ..Certificate::default() },
                    issuer: "CN=ca".to_owned(),
                    issuer_key_id: "01".to_owned(),
                    is_self_signed: false,
                    allows_client_auth: true,
                }),
                ..PeerPort::default()
            });
        }
    }

    fn peer_certificate(&mut self, number: usize) -> &mut PeerCertificate {
        let Seen::Known(shown) = &mut self.peer_ports[number].certificate else { panic!("no certificate") };
        shown
    }

    fn process(&mut self, change: impl Fn(&mut Process)) {
        let place = |path: &str| DirectoryInfo {
            path: path.to_owned(),
            file_system: "ext4".to_owned(),
            free_bytes: 50 << 30,
            size_bytes: 90 << 30,
        };
        let mut process = Process {
            pid: 9,
            listens: vec![":12379".to_owned()],
            data: Seen::Known(place("/data")),
            log: Seen::Known(place("/log")),
            database_bytes: 1 << 30,
            swapped_bytes: Seen::Known(0),
            throttled: Seen::Known(0.0),
            cpu_pressure: Seen::Known(0.1),
            io_pressure: Seen::Known(0.1),
            others_write_bytes: Seen::Known(1e6),
        };
        change(&mut process);
        self.endpoints[0].is_here = true;
        self.host = Seen::Known(vec![process]);
    }

    fn stopped(&mut self, path: &str, index: u64, change: impl Fn(&mut Content)) {
        let mut content = Content { member_id: 1, last_entry: (2, index), ..Content::default() };
        change(&mut content);
        self.files.push(Files { path: path.to_owned(), content: Seen::Known(content), ..Files::default() });
    }
}

fn histogram(name: &str, quick: u32, slow: u32) -> String {
    let all = quick + slow;
    format!(
        "{name}_bucket{{le=\"0.001\"}} {quick}\n{name}_bucket{{le=\"1.024\"}} {all}\n{name}_bucket{{le=\"+Inf\"}} {all}\n"
    )
}

/// Returns a histogram of round trips to m2, with `quick` ones of up to 100 ms and `long` ones of about 250 ms.
fn round_trips(quick: u32, long: u32) -> String {
    let count = quick + long;
    let metric = "etcd_network_peer_round_trip_time_seconds";
    format!(
        "{metric}_count{{To=\"2\"}} {count}\n\
         {metric}_bucket{{To=\"2\",le=\"0.1\"}} {quick}\n\
         {metric}_bucket{{To=\"2\",le=\"0.4\"}} {count}\n"
    )
}

/// Makes every member also advertise a load balancer's address, and adds that address as the first endpoint.
fn balanced(o: &mut Observed) {
    let shared = "http://etcd:2379".to_owned();
    o.lists(|list| list.iter_mut().for_each(|member| member.client_urls.push(shared.clone())));
    let first = Endpoint { url: shared, ..o.endpoints[0].clone() };
    o.endpoints.insert(0, first);
}

/// Sets each member's count of applied entries, as if all were sampled at the same time.
fn applied(o: &mut Observed, counts: [u64; 3]) {
    for (number, count) in counts.into_iter().enumerate() {
        o.counts(number, "", &format!("etcd_server_proposals_applied_total {count}\n"));
    }
}

/// One resource takes 1,500 MiB of the quota of 2 GiB, and this much is in use.
fn runaway(o: &mut Observed, in_use_bytes: u64, all_history_bytes: u64) {
    o.statuses(|status| (status.size_bytes, status.in_use_bytes) = (in_use_bytes, in_use_bytes));
    o.large_prefix = Seen::Known(Some(LargePrefix {
        prefix: Key(b"/registry/my reports/".to_vec()),
        keys: 1_000_000,
        bytes: 1500 << 20,
        is_capped: false,
        quota_bytes: 2 << 30,
        in_use_bytes,
        all_live_bytes: 1600 << 20,
        all_history_bytes,
        ..LargePrefix::default()
    }));
}

fn no_space(o: &mut Observed) {
    o.statuses(|status| status.alarms = vec![Alarm { member_id: 1, kind: "NOSPACE".to_owned() }]);
}

/// Returns the metrics of a member with a rule of 100 keys.
fn rule(keys: u32, refused: u32) -> String {
    format!(
        "etcd_server_has_leader 1\n\
         retcd_prefix_quota_unreadable_rules 0\n\
         retcd_prefix_quota_limit{{prefix=\"/a/\",resource=\"keys\"}} 100\n\
         retcd_prefix_quota_used{{prefix=\"/a/\",resource=\"keys\"}} {keys}\n\
         retcd_prefix_quota_used{{prefix=\"/a/\",resource=\"bytes\"}} 5000\n\
         retcd_prefix_quota_refused_total{{prefix=\"/a/\"}} {refused}\n"
    )
}

type Change = fn(&mut Observed);

/// The connections that are missing when m3 is isolated.
const WITHOUT_M3: &[[u64; 2]] = &[[1, 3], [2, 3]];

const EXAMPLES: &[(&str, Change)] = &[
    ("wrong-scheme", |o| {
        o.close(0, "");
        o.endpoints[0].addresses = Seen::Known(vec![(url(1), Seen::Known(()))]);
        o.endpoints[0].speaks_otherwise = true;
    }),
    ("wrong-port", |o| {
        let (url, client_urls) = ("http://127.0.0.1:12380".to_owned(), vec![url(1)]);
        let addresses = o.endpoints[0].addresses.clone();
        o.endpoints.push(Endpoint { url, client_urls, addresses, ..Endpoint::default() });
    }),
    ("login-wanted", |o| {
        let reason = "etcdserver: user name is empty".to_owned();
        o.endpoints.iter_mut().for_each(|e| e.status = Seen::Unseen(reason.clone()));
    }),
    ("login-wanted", |o| {
        let reason = "etcdserver: user name is empty".to_owned();
        for endpoint in &mut o.endpoints {
            (endpoint.hash, endpoint.backup) = (Seen::Unseen(reason.clone()), Seen::Unseen(reason.clone()));
        }
    }),
    ("login-wanted", |o| o.endpoints[0].hash = Seen::Unseen("etcdserver: permission denied".to_owned())),
    ("other-cluster", |o| o.endpoints[2].cluster_id = 8),
    ("duplicate-member", |o| {
        *o = healthy_of(1);
        let first = o.endpoints[0].clone();
        o.endpoints[0].url = url(2);
        o.lists(|list| list[0].client_urls = vec![url(2)]);
        o.endpoints.push(first);
    }),
    ("duplicate-member", |o| {
        second_address(o, 1, 100);
        o.status(3).leader = 2;
    }),
    ("duplicate-member", |o| second_address(o, 1, 101)),
    ("advertised-wrong", |o| o.lists(|list| list[1].client_urls = vec!["http://0.0.0.0:22379".to_owned()])),
    ("advertised-wrong", |o| o.lists(|list| list[2].client_urls = vec![url(1)])),
    ("advertised-wrong", |o| {
        o.lists(|list| {
            list.iter_mut()
                .for_each(|member| member.peer_urls = vec![format!("http://10.0.0.{}:2380", member.id)])
        });
    }),
    ("advertised-dead", |o| {
        o.lists(|list| list[0].client_urls.push("http://10.1.1.1:2379".to_owned()));
        o.endpoints.push(Endpoint { url: "http://10.1.1.1:2379".to_owned(), ..Endpoint::default() });
    }),
    // The doctor reaches only one member, through a tunnel.
    ("advertised-dead", |o| {
        o.close(1, "no route to host");
        o.close(2, "no route to host");
        let peers = |id: u64| format!("etcd_network_active_peers{{Local=\"1\",Remote=\"{id}\"}} 1\n");
        o.counts(0, "", &(peers(2) + &peers(3)));
    }),
    ("half-resolved", |o| {
        let closed = ("[::1]:12379".to_owned(), Seen::Unseen("connection refused".to_owned()));
        o.endpoints[0].addresses = Seen::Known(vec![closed, (url(1), Seen::Known(()))]);
    }),
    ("no-answer", |o| {
        o.close(1, "");
        o.endpoints[1].addresses = Seen::Known(vec![(url(2), Seen::Known(()))]);
    }),
    ("unreachable", |o| {
        o.endpoints.push(Endpoint { url: "http://127.0.0.1:1".to_owned(), ..Endpoint::default() });
        o.close(3, "connection refused");
    }),
    ("open-to-all", |o| {
        o.endpoints[0].addresses = Seen::Known(vec![("10.0.0.1:2379".to_owned(), Seen::Known(()))]);
        o.endpoints[0].open_to_all = Seen::Known(true);
    }),
    ("idle-cut", |o| o.endpoints[0].watch_cut_after_seconds = Seen::Known(Some(60.0))),
    ("clocks-differ", |o| o.endpoints[1].clock_ahead_seconds = Seen::Known(-12.0)),
    ("clocks-differ", |o| o.endpoints.iter_mut().for_each(|e| e.clock_ahead_seconds = Seen::Known(100.0))),
    ("certificate-expired", |o| {
        o.handshake(
            1,
            Err("tls: failed to verify certificate: x509: certificate has expired or is not yet valid: x"),
        )
    }),
    ("certificate-expired", |o| o.certificate(-1)),
    ("certificate-expired", |o| {
        (0..3).for_each(|number| o.handshake(number, Err("remote error: tls: expired certificate")));
        o.own_certificate = Seen::Known(Certificate { not_after: NOW - 1, ..Certificate::default() });
    }),
    ("certificate-expired", |o| {
        o.handshake(0, Err("remote error: tls: bad certificate"));
        let (not_before, not_after) = (NOW + DAY, NOW + 90 * DAY);
        o.own_certificate = Seen::Known(Certificate { not_before, not_after, ..Certificate::default() });
    }),
    // The members are still connected, until the next restart.
    ("certificate-expired", |o| {
        o.peers(&[]);
        o.peer_certificate(2).certificate.not_after = NOW - 1;
    }),
    ("certificate-expires", |o| {
        o.peers(&[]);
        o.peer_certificate(2).certificate.not_after = NOW + 20 * DAY;
    }),
    ("certificate-expires", |o| o.certificate(20)),
    ("certificate-expires", |o| {
        o.own_certificate = Seen::Known(Certificate { not_after: NOW + 3 * DAY, ..Certificate::default() });
    }),
    ("tls-unusable", |o| {
        let mut report = o.report(1).unwrap();
        report.tls.get_or_insert_default().problems.push("m2 rejects its peer certificate".to_owned());
        o.endpoints[0].report = Some(report);
    }),
    ("certificate-name", |o| {
        o.handshake(1, Err("tls: failed to verify certificate: x509: certificate is valid for a, not b"))
    }),
    ("certificate-authority", |o| {
        o.handshake(
            1,
            Err("tls: failed to verify certificate: x509: certificate signed by unknown authority"),
        )
    }),
    ("certificate-wanted", |o| o.handshake(1, Err("remote error: tls: certificate required"))),
    ("handshake-failed", |o| o.handshake(1, Err("remote error: tls: handshake failure"))),
    ("member-down", |o| o.close(2, "connection refused")),
    ("member-down", |o| {
        balanced(o);
        o.close(3, "connection refused");
    }),
    ("never-started", |o| o.lists(|list| list.push(Member { id: 4, ..Member::default() }))),
    ("never-started", |o| {
        o.endpoints.pop();
        o.lists(|list| list[2].client_urls.clear());
    }),
    ("removed-runs", |o| {
        o.endpoints.remove(1);
        o.status(0).applied += 1;
        o.lists(|list| list.truncate(1));
        o.endpoints[1].members = Seen::default();
    }),
    ("member-lists-differ", |o| {
        let Seen::Known(list) = &mut o.endpoints[1].members else { panic!() };
        list.push(Member { id: 9, name: "ghost".to_owned(), ..Member::default() });
        o.status(0).applied += 1;
    }),
    ("even-voters", |o| {
        o.lists(|list| drop(list.pop()));
        o.endpoints.pop();
    }),
    ("learner-left", |o| o.lists(|list| list[2].is_learner = true)),
    ("no-leader", |o| o.statuses(|status| status.leader = 0)),
    ("no-leader", |o| o.status(2).leader = 0),
    ("unanswered-reads", |o| {
        o.endpoints[0].read_seconds = Seen::Unseen("context deadline exceeded".to_owned())
    }),
    ("leader-changes", |o| {
        o.counts(0, "etcd_server_leader_changes_seen_total 2\n", "etcd_server_leader_changes_seen_total 5\n");
    }),
    ("late-heartbeats", |o| {
        o.counts(
            0,
            "etcd_server_heartbeat_send_failures_total 2\n",
            "etcd_server_heartbeat_send_failures_total 9\n",
        );
    }),
    ("member-unreached", |o| {
        let page = "etcd_network_active_peers{Local=\"1\",Remote=\"2\"} 0\n";
        o.counts(0, page, page);
    }),
    ("lost-messages", |o| o.counts(0, "", "etcd_network_peer_sent_failures_total{To=\"2\"} 40\n")),
    ("slow-network", |o| o.counts(0, &round_trips(0, 900), &round_trips(0, 901))),
    ("disk-full", |o| {
        o.process(|process| {
            let Seen::Known(place) = &mut process.data else { panic!() };
            place.free_bytes = 1 << 30;
        })
    }),
    ("unfit-file-system", |o| {
        o.process(|process| {
            let Seen::Known(place) = &mut process.log else { panic!() };
            place.file_system = "nfs4".to_owned();
        })
    }),
    ("swapping", |o| o.process(|process| process.swapped_bytes = Seen::Known(100 << 20))),
    ("busy-disk", |o| o.process(|process| process.others_write_bytes = Seen::Known(200e6))),
    ("cpu-starved", |o| o.process(|process| process.throttled = Seen::Known(0.3))),
    ("cpu-starved", |o| o.counts(0, "etcd_server_slow_apply_total 1\n", "etcd_server_slow_apply_total 9\n")),
    ("slow-sync", |o| {
        let name = "etcd_disk_wal_fsync_duration_seconds";
        let changes = "etcd_server_leader_changes_seen_total";
        let first = histogram(name, 100, 0) + changes + " 1\n";
        o.counts(0, &first, &(histogram(name, 200, 50) + changes + " 5\n"));
    }),
    ("slow-sync", |o| {
        let page = "retcd_wal_unsynced_bytes 0\nretcd_wal_pending_write_age_seconds 12\n";
        o.counts(0, page, page);
    }),
    ("catching-up", |o| o.counts(0, "retcd_catch_up_wal_bytes 9e9\n", "retcd_catch_up_wal_bytes 8e9\n")),
    ("slow-commit", |o| {
        let name = "etcd_disk_backend_commit_duration_seconds";
        o.counts(0, &histogram(name, 100, 0), &histogram(name, 200, 50));
    }),
    ("apply-lag", |o| {
        let page = "etcd_server_proposals_committed_total 9000\netcd_server_proposals_applied_total 2000\n";
        o.counts(0, page, page);
    }),
    ("large-keys", |o| {
        let largest = vec![KeySize { key: Key(b"/big".to_vec()), bytes: 1 << 20 }];
        o.sizes = Seen::Known(Sizes { largest, ..Sizes::default() });
        o.status(0).size_bytes = 1900 << 20;
        o.status(0).in_use_bytes = 1900 << 20;
    }),
    ("hot-keys", |o| {
        let hottest = vec![KeyWrites { key: Key(b"it's hot\n".to_vec()), writes: 190, part: 0.95 }];
        o.writes = Seen::Known(Writes { seconds: 5.0, writes: 200, hottest });
    }),
    ("never-compacted", |o| {
        o.endpoints.iter_mut().for_each(|e| e.hash = Seen::Known(Hash::default()));
        o.statuses(|status| status.revision = 300_000);
    }),
    ("no-space", |o| {
        o.statuses(|status| {
            status.alarms = vec![Alarm { member_id: 1, kind: "NOSPACE".to_owned() }];
            status.size_bytes = 2 << 30;
            status.in_use_bytes = 1 << 20;
        })
    }),
    // The product of size and quota, 8 GiB times 8 GiB, overflows a u64.
    ("no-space", |o| {
        o.statuses(|status| {
            status.alarms = [1, 2].map(|member_id| Alarm { member_id, kind: "NOSPACE".to_owned() }).into();
            (status.size_bytes, status.quota_bytes) = (8 << 30, Some(8 << 30));
            status.in_use_bytes = 1 << 20;
        })
    }),
    // A quarter of the quota is free, but the rejected value needs more.
    ("no-space", |o| {
        o.statuses(|status| {
            status.alarms = vec![Alarm { member_id: 1, kind: "NOSPACE".to_owned() }];
            (status.size_bytes, status.in_use_bytes) = (3_000_000, 3_000_000);
            status.quota_bytes = Some(4_000_000);
        })
    }),
    ("alarm-left", |o| {
        o.statuses(|status| status.alarms = vec![Alarm { member_id: 1, kind: "NOSPACE".to_owned() }])
    }),
    ("alarm-left", |o| {
        o.statuses(|status| status.alarms = vec![Alarm { member_id: 9, kind: "NOSPACE".to_owned() }])
    }),
    ("quota-near", |o| {
        o.status(1).size_bytes = 1800 << 20;
        o.status(1).in_use_bytes = 1800 << 20;
    }),
    ("growth", |o| {
        let page = |bytes: u64| format!("etcd_mvcc_db_total_size_in_use_in_bytes {bytes}\n");
        o.counts(0, &page(50_000_000), &page(150_000_000));
    }),
    ("large-prefix", |o| runaway(o, 1800 << 20, 0)),
    ("large-prefix", |o| {
        runaway(o, 1600 << 20, 0);
        let page = |bytes: u64| format!("etcd_mvcc_db_total_size_in_use_in_bytes {bytes}\n");
        o.counts(0, &page(1590 << 20), &page(1600 << 20));
    }),
    ("large-prefix", |o| {
        runaway(o, 2 << 30, 0);
        no_space(o);
    }),
    ("prefix-quota-reached", |o| o.counts(0, &rule(50, 3), &rule(50, 4))),
    ("prefix-quota-reached", |o| o.counts(0, &rule(100, 3), &rule(100, 3))),
    ("member-damaged", |o| o.counts(0, "", "retcd_backend_damaged_pages 1\n")),
    ("member-damaged", |o| o.counts(0, "", "retcd_wal_damaged_segments 1\n")),
    ("old-patch-release", |o| {
        o.is_auth_enabled = Some(true);
        o.counts(0, "", "retcd_apply_batch_entries_total 1\n");
    }),
    ("quarantined", |o| o.counts(0, "", "retcd_member_quarantined 1\n")),
    ("cannot-restart", |o| {
        let mut report =
            o.cluster().member(o.endpoints[0].member_id).and_then(|member| member.report.clone()).unwrap();
        report.health.get_or_insert_default().restart_obstacle = "its disk is nearly full".to_owned();
        o.endpoints[0].report = Some(report);
    }),
    ("damaged-files-kept", |o| o.counts(0, "", "retcd_kept_damaged_files_bytes 4096\n")),
    ("repaired-often", |o| o.counts(0, "", "retcd_self_repairs_total 2\n")),
    ("prefix-quota-invalid", |o| o.counts(0, "", "retcd_prefix_quota_unreadable_rules 1\n")),
    ("prefix-quota-ignored", |o| {
        o.quota_rules = Seen::Known(1);
        o.counts(1, "", "etcd_server_has_leader 1\n");
    }),
    // The user may not read the rule keys.
    ("prefix-quota-ignored", |o| {
        o.counts(0, "", &rule(0, 0));
        o.counts(1, "", "etcd_server_has_leader 1\n");
    }),
    ("holes", |o| {
        o.status(2).size_bytes = 500 << 20;
        o.status(2).in_use_bytes = 5 << 20;
    }),
    ("huge-ranges", |o| {
        let page = |calls: u32, bytes: u64| {
            format!(
                "grpc_server_handled_total{{grpc_method=\"Range\",grpc_code=\"OK\"}} {calls}\netcd_network_client_grpc_sent_bytes_total {bytes}\n"
            )
        };
        o.counts(0, &page(10, 100), &page(30, 90_000_000));
    }),
    ("refused-writes", |o| {
        o.counts(0, "", "grpc_server_handled_total{grpc_method=\"Put\",grpc_code=\"InvalidArgument\"} 20\n");
    }),
    ("compacted-reads", |o| {
        o.counts(0, "", "grpc_server_handled_total{grpc_method=\"Range\",grpc_code=\"OutOfRange\"} 20\n");
    }),
    ("slow-watchers", |o| {
        let page = "etcd_debugging_mvcc_watcher_total 5\netcd_debugging_mvcc_slow_watcher_total 2\n";
        o.counts(0, page, page);
    }),
    ("many-leases", |o| o.endpoints[0].leases = Seen::Known(20_000)),
    ("leases-expired", |o| {
        let page = |leases: u32, changes: u32| {
            format!(
                "etcd_debugging_server_lease_expired_total {leases}\netcd_server_leader_changes_seen_total {changes}\n"
            )
        };
        o.counts(0, &page(0, 1), &page(40, 2));
    }),
    ("descriptors", |o| o.counts(0, "", "process_open_fds 950\nprocess_max_fds 1000\n")),
    ("failed-calls", |o| {
        o.counts(0, "", "grpc_server_handled_total{grpc_method=\"Put\",grpc_code=\"Unavailable\"} 20\n");
    }),
    ("slow-calls", |o| {
        let name = "etcd_server_request_duration_seconds";
        o.counts(0, &histogram(name, 100, 0), &histogram(name, 200, 50));
    }),
    ("data-differ", |o| {
        o.endpoints[1].hash = Seen::Known(Hash { revision: 500, compact_revision: 100, hash: 6 });
        o.statuses(|status| status.alarms = vec![Alarm { member_id: 2, kind: "CORRUPT".to_owned() }]);
    }),
    ("corrupt", |o| {
        o.statuses(|status| status.alarms = vec![Alarm { member_id: 2, kind: "CORRUPT".to_owned() }])
    }),
    ("corrupt", |o| {
        o.statuses(|status| status.alarms = vec![Alarm { member_id: 9, kind: "CORRUPT".to_owned() }])
    }),
    ("follower-behind", |o| o.status(2).applied = 10),
    ("follower-behind", |o| applied(o, [30_000, 30_000, 20_000])),
    ("snapshots-fail", |o| {
        o.status(1).applied = 10;
        o.counts(0, "", "etcd_network_snapshot_send_failures{To=\"2\"} 5\n");
    }),
    ("files-damaged", |o| o.stopped("/a", 5, |content| content.faults = vec!["page 3 is torn".to_owned()])),
    ("files-unseen", |o| {
        let content = Seen::Unseen("another process has the file open".to_owned());
        o.files.push(Files { path: "/a".to_owned(), content, ..Files::default() });
    }),
    ("files-removed", |o| o.stopped("/a", 5, |content| content.is_removed = true)),
    ("files-newest", |o| {
        o.stopped("/a", 5, |_| {});
        o.stopped("/b", 9, |_| {});
    }),
    ("upgrade-blocked", |o| {
        o.statuses(|status| status.version = "3.5.16".to_owned());
        o.upgrade_to = Some("3.6".to_owned());
    }),
    ("upgrade-blocked", |o| o.upgrade_to = Some("3.8".to_owned())),
    ("mixed-versions", |o| o.status(1).version = "3.5.30".to_owned()),
    ("downgrade-open", |o| o.statuses(|status| status.downgrade_to = Some("3.5.0".to_owned()))),
    ("settings-differ", |o| {
        for number in 0..3 {
            o.counts(number, "", &format!("etcd_server_quota_backend_bytes {}\n", number + 1));
        }
    }),
    ("setting-ignored", |o| o.counts(1, "", "retcd_ignored_setting_info{setting=\"ETCD_DATA_DIR\"} 1\n")),
    ("backup-failing", |o| {
        o.backups(|status| {
            (status.shipper, status.last_full, status.stored_until) = (0, 0, 0);
            status.errors = vec!["no such bucket".to_owned()];
        })
    }),
    // On a standby member that has just started.
    ("backup-failing", |o| {
        o.backups(|_| {});
        o.backup(2).errors = vec!["there are no credentials".to_owned()];
        o.uptime(2, 1.0);
    }),
    ("backup-no-shipper", |o| o.backups(|status| (status.shipper, status.stored_until) = (0, 0))),
    // The uploading member has been removed from the cluster.
    ("backup-no-shipper", |o| {
        o.backups(|status| (status.shipper, status.stored_until) = (9, status.stored_until - 45_000))
    }),
    ("backup-no-full", |o| o.backups(|status| status.last_full = 0)),
    ("backup-stale", |o| o.backups(|status| status.stored_until -= 45_000)),
    ("backup-urls-differ", |o| {
        o.backups(|_| {});
        (o.backup(2).url, o.backup(2).shipper) = ("s3://bucket/other".to_owned(), 3);
    }),
    // The same path is a local directory on each machine.
    ("backup-urls-differ", |o| {
        o.backups(|_| {});
        o.backup(2).shipper = 3;
    }),
    ("backup-partial", |o| {
        o.backups(|_| {});
        o.endpoints[1].backup = Seen::Known(Backup::Off);
    }),
    ("backup-unknown", |o| {
        o.backups(|_| {});
        o.endpoints[0].backup = Seen::Unseen("context deadline exceeded".to_owned());
    }),
];

#[test]
fn a_healthy_cluster_has_no_findings() {
    let check = |change: Change| {
        let mut observed = healthy();
        change(&mut observed);
        assert_eq!(judge(&observed), []);
    };
    check(|_| {});
    check(|o| o.process(|_| {}));
    check(|o| o.certificate(90));
    check(|o| o.upgrade_to = Some("3.7".to_owned()));
    check(|o| o.stopped("/a", 5, |_| {}));
    // Round trips were slow in the past, but are not slow now.
    check(|o| o.counts(0, &round_trips(2000, 900), &round_trips(2000, 900)));
    check(|o| o.counts(0, &round_trips(0, 900), &round_trips(4, 900)));
    // A single member that advertises localhost, which is the default.
    check(|o| {
        o.endpoints.truncate(1);
        o.lists(|list| list.truncate(1));
    });
    check(balanced);
    // The first member was queried earlier than the others, and the cluster is under heavy write load.
    check(|o| {
        applied(o, [40_000; 3]);
        for later in [1, 2] {
            (o.status(later).index, o.status(later).applied) = (30_000, 30_000);
        }
    });
    // Nothing was observed.
    check(|o| *o = Observed::default());
}

#[test]
fn working_backups_and_peer_ports_have_no_findings() {
    let check = |case: &str, change: Change| {
        let mut observed = healthy();
        observed.backups(|_| {});
        observed.peers(&[]);
        change(&mut observed);
        assert_eq!(judge(&observed), [], "{case}");
    };
    check("busy", |_| {});
    check("idle", |o| o.backups(|status| (status.stored_index, status.stored_until) = (20_000, 1)));
    check("just started", |o| {
        o.backups(|status| (status.shipper, status.last_full, status.stored_until) = (0, 0, 0));
        (0..3).for_each(|number| o.uptime(number, 5.0));
    });
    check("the shipper has waited for a quorum", |o| {
        o.backups(|status| status.last_full = 0);
        (1..3).for_each(|number| o.uptime(number, 5.0));
    });
    check("takeover", |o| o.backups(|status| status.shipper = 0));
    check("only the shipper knows the range", |o| (o.backup(1).last_full, o.backup(1).window_start) = (0, 0));
    check("another spelling", |o| o.backup(1).url.push('/'));
    check("a long interval", |o| {
        o.backups(|status| status.stored_until -= 300_000);
        o.counts(0, "", "retcd_backup_interval_seconds 300\n");
    });
    check("a learner backs up upstream etcd", |o| {
        o.lists(|list| list.truncate(2));
        o.lists(|list| list[0].is_learner = true);
        o.endpoints.truncate(2);
        o.status(0).is_learner = true;
        o.endpoints[1].backup = Seen::Known(Backup::Unsupported);
    });
    check("a firewall excludes only this machine", |o| {
        o.peer_ports[2].connection = Seen::Unseen("connection refused".to_owned());
    });
    check("the members trust two CAs", |o| o.peer_certificate(2).issuer = "CN=new".to_owned());
    check("--peer-auto-tls", |o| {
        let shown = o.peer_certificate(2);
        (shown.is_self_signed, shown.certificate.not_after) = (true, NOW - DAY);
    });
}

#[test]
fn the_restorable_range_is_the_one_that_the_shipper_reports() {
    let mut observed = healthy();
    observed.backups(|status| (status.window_start, status.last_full, status.stored_until) = (1, 2, 3));
    observed.backup(0).stored_until = 4;
    assert_eq!(super::backup::restorable(&observed), Some((1, 4)));
    observed.backup(0).last_full = 0;
    assert_eq!(super::backup::restorable(&observed), None);
    observed.close(0, "connection refused");
    assert_eq!(super::backup::restorable(&observed), Some((1, 3)));
}

#[test]
fn only_the_disconnected_member_is_blamed() {
    let check = |code: &str, text: &str, change: Change| {
        let mut observed = healthy();
        observed.peers(WITHOUT_M3);
        change(&mut observed);
        let found = rank(judge(&observed));
        let [only] = &found[..] else { panic!("{text}: {found:#?}") };
        assert_eq!((only.cause.code, &only.members[..]), (code, &["m3".to_owned()][..]), "{text}");
        assert!(only.text.contains(text), "{}", only.text);
    };
    check("member-unreached", "no connection to any other member", |_| {});
    check("member-unreached", "no connection to any other member", |o| {
        o.peer_ports.iter_mut().for_each(|port| port.connection = Seen::Unseen("no route".to_owned()));
    });
    check("member-unreached", "32380: no such host", |o| {
        o.peer_ports[2].connection = Seen::Unseen("no such host".to_owned());
    });
    check("member-unreached", "does not use TLS", |o| o.peer_ports[2].wrong_scheme = true);
    check("certificate-expired", "not yet valid", |o| o.peer_certificate(2).certificate.not_before = NOW + 9);
    check("certificate-authority", "different CA", |o| o.peer_certificate(2).issuer_key_id = "02".to_owned());
    check("handshake-failed", "clientAuth", |o| o.peer_certificate(2).allows_client_auth = false);
    check("certificate-name", "valid for a, not b", |o| {
        o.peer_ports[2].invalid = Some("x509: certificate is valid for a, not b".to_owned());
    });
    // It has never joined, so no member knows its client URL.
    check("certificate-expired", "peer certificate", |o| {
        o.peer_certificate(2).certificate.not_after = NOW - 1;
        o.lists(|list| list[2].client_urls.clear());
        o.close(2, "");
        o.endpoints[2].addresses = Seen::Known(vec![(url(3), Seen::Known(()))]);
    });
}

#[test]
fn an_addition_is_undone_by_force_only_if_it_has_cost_a_single_member_its_quorum() {
    for (count, down, advice) in [
        (1, None, "etcd --force-new-cluster # alternatively, if it cannot join, restart m1 once"),
        (3, None, "etcdctl member remove 9 #"),
        (3, Some(2), "once the other members have a quorum again"),
    ] {
        let mut observed = healthy_of(count);
        observed.lists(|list| list.push(Member { id: 9, ..Member::default() }));
        if let Some(number) = down {
            observed.close(number, "connection refused");
        }

        let found = judge(&observed).into_iter().find(|found| found.cause.code == "never-started").unwrap();
        assert!(found.next.contains(advice), "{}", found.next);
        assert_eq!(found.next.contains("--force-new-cluster"), count == 1);
    }
}

#[test]
fn broken_links_between_different_members_stay_apart() {
    let mut observed = healthy_of(5);
    observed.peers(&[[1, 2], [3, 4]]);
    let members: Vec<_> = rank(judge(&observed)).into_iter().map(|finding| finding.members).collect();
    assert_eq!(members, [["m1", "m2"], ["m3", "m4"]]);
}

#[test]
fn an_incomplete_check_never_says_nothing_wrong() {
    let check = |only: &str, well: bool, change: Change| {
        let mut observed = healthy();
        change(&mut observed);
        let report = Report::new(&observed, &Choice::new(&[only.to_owned()], &[]).unwrap());
        let text = crate::text::report(&report);
        assert!(report.well == well && text.ends_with("the check is incomplete.\n"), "{text}");
    };
    check("data", false, |o| o.endpoints[0].hash = Seen::Unseen("etcdserver: user name is empty".to_owned()));
    check("disk", false, |o| o.endpoints[0].metrics = Seen::Unseen("not served".to_owned()));
    check("backup", false, |o| o.close(2, "connection refused"));
    // Skipping an expensive check on purpose is no failure for scripts.
    check("space", true, |o| o.endpoints[0].hash = Seen::Unseen(format!("large; {HASH_ON_REQUEST}")));
}

#[test]
fn the_summary_counts_the_printed_blocks() {
    for (code, change) in EXAMPLES {
        let mut observed = healthy();
        change(&mut observed);
        let text = crate::text::report(&Report::new(&observed, &Choice::default()));
        for (label, noun) in [("ERROR ", "error"), ("warning ", "warning")] {
            let count = text.lines().filter(|line| line.starts_with(label)).count();
            assert!(text.lines().last().unwrap().contains(&format!(", {count} {noun}")), "{code}: {text}");
        }
    }
}

#[test]
fn a_cluster_without_a_member_list_is_not_reported_healthy() {
    let check = |change: Change, well: bool, unseen: &[&str]| {
        let mut observed = healthy();
        change(&mut observed);
        let report = Report::new(&observed, &Choice::default());
        let found: Vec<_> = report.unseen.iter().map(|unseen| &unseen.what[..]).collect();
        assert_eq!((report.well, &found[..]), (well, unseen));
    };
    check(|_| {}, true, &[]);
    // A learner refuses to return the member list.
    let alone = |o: &mut Observed| {
        o.endpoints.truncate(1);
        o.endpoints[0].members = Seen::Unseen("etcdserver: rpc not supported for learner".to_owned());
    };
    check(alone, false, &["the member list of http://127.0.0.1:12379"]);
}

#[test]
fn a_dead_member_without_its_own_address_is_down() {
    let mut observed = healthy();
    observed.lists(|list| list.iter_mut().for_each(|member| member.client_urls = vec![url(1)]));
    observed.endpoints.truncate(1);
    assert_eq!(observed.voters(Observed::runs), (3, 3));
    let page = "etcd_network_active_peers{Remote=\"2\"} 1\netcd_network_active_peers{Remote=\"3\"} 0\n";
    observed.counts(0, page, page);
    assert_eq!(observed.voters(Observed::runs), (3, 2));
    let found = super::members::judge(&observed);
    let down = found.iter().find(|finding| finding.cause.code == "member-down").unwrap();
    assert_eq!(down.members, ["m3"]);
}

#[test]
fn a_member_behind_a_shared_address_is_counted_once() {
    let mut observed = healthy();
    balanced(&mut observed);
    let urls: Vec<_> = observed.servers().iter().map(|server| server.endpoint.url.clone()).collect();
    assert_eq!(urls, [url(1), url(2), url(3)]);
}

#[test]
fn members_are_blamed_for_a_hash_mismatch_only_by_a_majority() {
    let check = |hashes: [u32; 5], odd: &[&str]| {
        let mut observed = healthy_of(5);
        for (endpoint, hash) in observed.endpoints.iter_mut().zip(hashes) {
            endpoint.hash = Seen::Known(Hash { revision: 500, compact_revision: 100, hash });
        }
        assert_eq!(judge(&observed)[0].members, odd, "{hashes:?}");
    };
    check([5, 5, 6, 6, 7], &[]);
    check([5, 6, 5, 7, 5], &["m2", "m4"]);
}

#[test]
fn a_quota_that_is_switched_off_is_never_reached() {
    // etcd 3.6 reports the quota in its status, and 3.5 only in a metric.
    for quota_bytes in [Some(u64::MAX), None] {
        let mut observed = healthy();
        let status = observed.status(0);
        (status.size_bytes, status.in_use_bytes, status.quota_bytes) = (9 << 30, 9 << 30, quota_bytes);
        observed.counts(0, "", "etcd_server_quota_backend_bytes -1\n");
        assert_eq!(judge(&observed), []);
        observed.counts(1, "", "etcd_server_quota_backend_bytes 9e9\n");
        let found = judge(&observed);
        assert_eq!(found[0].measured.as_deref(), Some("9.0 GB on m2, none on m1"));
    }
}

#[test]
fn each_cause_comes_first() {
    let wrong = EXAMPLES.iter().filter_map(|(code, change)| {
        let mut observed = healthy();
        change(&mut observed);
        let found = rank(judge(&observed));
        let codes: Vec<_> = found.iter().map(|finding| finding.cause.code).collect();
        (codes.is_empty() || codes.iter().any(|other| other != code)).then_some((code, codes))
    });
    let wrong: Vec<_> = wrong.collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Returns the first finding for the healthy cluster with this change.
fn first(change: Change) -> Finding {
    let mut observed = healthy();
    change(&mut observed);
    rank(judge(&observed)).remove(0)
}

#[test]
fn commands_are_for_the_member_and_its_machine() {
    let check = |change: Change, expected: &[&str]| assert_eq!(first(change).next, expected.join("\n"));
    let revive = [
        "journalctl -u etcd -n 50 # on the machine of m2",
        "systemctl start etcd # on the machine of m2",
        "etcdutl doctor --data-dir DIR # on the machine of m2",
    ];
    check(|o| o.close(1, "connection refused"), &revive);
    let ping = "ping -c 3 127.0.0.1 # check that the machine is up and reachable";
    check(|o| o.close(1, "no connection within 2s"), &[&[ping][..], &revive].concat());
    let close_here = |o: &mut Observed| {
        o.close(1, "connection refused");
        o.endpoints[1].is_here = true;
    };
    check(
        close_here,
        &["etcdutl doctor --data-dir DIR # if its files are intact, start it again and read its log"],
    );
    check(
        |o| {
            o.endpoints[1].hash = Seen::Known(Hash { revision: 500, compact_revision: 100, hash: 6 });
            o.endpoints[1].is_here = true;
            o.keeper = Some(ServiceManager::Systemd);
        },
        &[
            "etcdctl doctor --explain data-differ # the quorum may be the wrong side; continue only to keep its data",
            "systemctl stop etcd",
            "mv DIR DIR.old # keep the data directory of m2, and its --wal-dir if it has one",
            "etcdctl member replace 2 # prints how to start it again with a new data directory",
        ],
    );
}

/// All members use the default port, each on its own machine.
#[test]
fn host_findings_name_the_local_member() {
    let mut observed = healthy();
    for (number, endpoint) in observed.endpoints.iter_mut().enumerate() {
        endpoint.url = format!("http://10.0.0.{number}:2379");
    }
    observed.process(|process| {
        process.listens = vec![":2379".to_owned(), ":2380".to_owned()];
        process.swapped_bytes = Seen::Known(100 << 20);
    });
    (observed.endpoints[0].is_here, observed.endpoints[1].is_here) = (false, true);
    let swapping = judge(&observed).into_iter().find(|finding| finding.cause.code == "swapping").unwrap();
    assert_eq!(swapping.members, ["m2"]);
}

#[test]
fn nospace_advice_omits_completed_steps() {
    let check = |compact_revision, in_use_bytes, expected: &str| {
        let mut observed = healthy();
        for endpoint in &mut observed.endpoints {
            endpoint.hash = Seen::Known(Hash { revision: 500, compact_revision, hash: 5 });
        }
        observed.statuses(|status| {
            status.alarms = vec![Alarm { member_id: 1, kind: "NOSPACE".to_owned() }];
            (status.size_bytes, status.in_use_bytes) = (2 << 30, in_use_bytes);
        });
        let found = rank(judge(&observed)).into_iter().find(|finding| finding.cause.code == "no-space");
        assert_eq!(found.unwrap().next, expected);
    };
    let (full, half) = (2 << 30, 1 << 30);
    check(
        499,
        full,
        "etcdctl compaction --physical 500 && etcdctl defrag --cluster && etcdctl alarm disarm # discards all history",
    );
    check(500, half, "etcdctl defrag --cluster && etcdctl alarm disarm");
    check(
        500,
        full,
        "etcdctl doctor --big-keys # current keys fill the quota: raise --quota-backend-bytes, or delete keys and run the doctor again",
    );
}

#[test]
fn free_pages_count_against_the_quota_only_in_upstream_etcd() {
    for (page, expected) in [("", true), ("retcd_apply_batch_entries_total 7\n", false)] {
        let mut observed = healthy();
        observed.counts(0, page, page);
        let status = observed.status(0);
        (status.size_bytes, status.in_use_bytes) = (2000 << 20, 500 << 20);
        let is_near = judge(&observed).iter().any(|finding| finding.cause.code == "quota-near");
        assert_eq!(is_near, expected, "{page}");
    }
}

#[test]
fn a_steady_prefix_and_a_rule_with_free_space_are_not_reported() {
    let changes: [Change; 4] = [
        |o| runaway(o, 1600 << 20, 0),
        |o| o.counts(0, &rule(50, 3), &rule(50, 3)),
        |o| o.counts(0, &rule(100, 0), &rule(100, 0)),
        |o| o.large_prefix = Seen::Unseen("etcdserver: permission denied".to_owned()),
    ];
    for change in changes {
        let mut observed = healthy();
        change(&mut observed);
        let report = Report::new(&observed, &Choice::default());
        assert!(report.well, "{report:?}");
    }
}

#[test]
fn keys_are_deleted_for_a_rule_only_if_compaction_cannot_free_the_space() {
    let filling = first(|o| runaway(o, 1800 << 20, 0)).next;
    assert!(filling.contains("\netcdctl quota set --max-bytes 954MB '/registry/my reports/' #"), "{filling}");
    assert!(!filling.contains("compaction"), "{filling}");
    let with_history = first(|o| runaway(o, 1900 << 20, 300 << 20)).next;
    assert!(with_history.contains("quota set") && with_history.contains("compaction"), "{with_history}");
    let live = first(|o| {
        runaway(o, 2 << 30, 0);
        no_space(o);
    });
    let cap = "etcdctl quota set --wait --max-bytes 839MB '/registry/my reports/' & #";
    assert!(live.next.starts_with(cap) && live.next.contains("at least 336 MB"), "{}", live.next);
    let history = first(|o| {
        runaway(o, 2 << 30, 400 << 20);
        no_space(o);
    });
    assert!(history.next.contains("quota set --wait") && !history.next.contains(" del "), "{}", history.next);
}

#[test]
fn the_printed_rule_keeps_the_existing_limits() {
    let changes: [Change; 2] = [|_| {}, no_space];
    for change in changes {
        for limits_each_child in [false, true] {
            let mut observed = healthy();
            runaway(&mut observed, 1800 << 20, 0);
            change(&mut observed);
            let Seen::Known(Some(large)) = &mut observed.large_prefix else { panic!("no large prefix") };
            large.max_keys = Some(9_000_000);
            large.write_rate = Some(10_240);
            large.limits_each_child = limits_each_child;

            let next = judge(&observed)
                .into_iter()
                .find(|finding| finding.cause.code == "large-prefix")
                .unwrap()
                .next;
            let keeps_limits = next.contains(" --max-keys 9000000 --write-rate 10240 --max-bytes ");
            assert_eq!(keeps_limits, !limits_each_child, "{next}");
            assert_eq!(next.contains("--max-bytes"), keeps_limits, "{next}");
        }
    }
}

#[test]
fn quota_advice_names_what_a_new_rule_replaces() {
    let replacing = first(|o| {
        runaway(o, 1800 << 20, 0);
        let Seen::Known(Some(large)) = &mut o.large_prefix else { panic!("no large prefix") };
        large.has_warn_rule = true;
    });
    assert!(replacing.next.ends_with("replaces the prefix's rule in warn mode"), "{}", replacing.next);
    assert!(!first(|o| runaway(o, 1800 << 20, 0)).next.contains("warn mode"));

    let reached = first(|o| o.counts(0, &rule(50, 3), &rule(50, 4))).next;
    assert!(reached.contains("--mode") && reached.contains("--each-child"), "{reached}");
}

#[test]
fn the_leader_is_defragmented_last() {
    let holes = |o: &mut Observed| {
        o.statuses(|status| (status.size_bytes, status.in_use_bytes) = (500 << 20, 5 << 20));
    };
    let expected = [2, 3, 1].map(|id| format!("etcdctl --endpoints {} defrag", url(id)));
    assert_eq!(first(holes).next, expected.join("\n"));
}

/// A rarely read cluster with nightly snapshots must not be reported for large Range responses.
#[test]
fn snapshots_do_not_count_as_huge_ranges() {
    let page = |snapshots: u32| {
        format!(
            "grpc_server_handled_total{{grpc_method=\"Range\"}} 20\n\
             grpc_server_msg_sent_total{{grpc_method=\"Snapshot\"}} {snapshots}\n\
             etcd_network_client_grpc_sent_bytes_total 300000000\n"
        )
    };
    for (snapshots, expected) in [(0, 1), (9000, 0)] {
        let mut observed = healthy();
        observed.counts(0, &page(snapshots), &page(snapshots));
        assert_eq!(judge(&observed).len(), expected, "{snapshots}");
    }
}

#[test]
fn keys_are_quoted_for_people_and_for_shells() {
    let (_, change) = EXAMPLES.iter().find(|(code, _)| *code == "hot-keys").unwrap();
    let finding = first(*change);
    assert_eq!(finding.text, r#"95 % of all writes go to "it's hot\n""#);
    assert_eq!(finding.next, r"etcdctl watch $'it\x27s hot\x0a'");
}

#[test]
fn every_cause_has_an_example() {
    let shown: BTreeSet<_> = EXAMPLES.iter().map(|(code, _)| *code).collect();
    // This cause occurs only as a consequence of another one.
    let missing: Vec<_> = causes().map(|cause| cause.code).filter(|code| !shown.contains(code)).collect();
    assert_eq!(missing, ["one-from-standstill"]);
}

/// Adds an endpoint that responds as m1, which started at second 100. Its metrics have this ID and start time.
fn second_address(observed: &mut Observed, id: u64, started: u64) {
    observed.endpoints.push(Endpoint { url: url(4), ..observed.endpoints[0].clone() });
    for (number, id, started) in [(0, 1, 100), (3, id, started)] {
        let page = format!("etcd_server_id{{server_id=\"{id}\"}} 1\nprocess_start_time_seconds {started}\n");
        observed.counts(number, &page, &page);
    }
}

#[test]
fn a_second_address_or_a_load_balancer_is_no_duplicate_member() {
    for (id, started) in [(1, 100), (2, 101)] {
        let mut observed = healthy();
        second_address(&mut observed, id, started);
        let later = observed.status(3);
        (later.revision, later.term, later.leader) = (600, 1, 2);
        assert!(judge(&observed).is_empty(), "{id}");
    }
}

#[test]
fn feature_gates_differ_only_between_members_that_have_them() {
    let gate = |name: &str, on: u8| format!("etcd_server_feature_enabled{{name=\"{name}\"}} {on}\n");
    for (of_m2, differs) in
        [(String::new(), false), (gate("A", 1) + &gate("B", 1), false), (gate("A", 0), true)]
    {
        let mut observed = healthy();
        observed.counts(0, "", &gate("A", 1));
        observed.counts(1, "", &of_m2);
        assert_eq!(!judge(&observed).is_empty(), differs, "{of_m2}");
    }
}

#[test]
fn members_that_cannot_check_a_password_without_a_quorum_are_not_blamed() {
    for (count, survivors, root) in
        [(3, 0..1, "unreachable"), (5, 3..5, "unreachable"), (1, 0..1, "no-leader")]
    {
        let mut observed = healthy_of(count);
        for number in 0..observed.endpoints.len() {
            if survivors.contains(&number) {
                observed.handshake(number, Ok(()));
                observed.endpoints[number].readiness = Some(Err("RAFT NO LEADER".to_owned()));
            } else {
                observed.close(number, "connection refused");
            }
        }

        let found = rank(judge(&observed));
        assert_eq!(Vec::from_iter(found.iter().map(|finding| finding.cause.code)), [root]);
        let last = found[0].all().pop().unwrap();
        assert_eq!((last.cause.code, last.members.len()), ("no-leader", survivors.len()));
    }
}
