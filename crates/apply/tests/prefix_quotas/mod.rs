//! Tests counting and admission for prefix quotas.

mod rates;

use std::collections::BTreeMap;

use apply::prefix_quotas::{Bounds, Pace, Report, Reservation, Usage, Verdict};
use env::{Random, SeededRandom};
use prefix_quota::{Entry, MAX_RULES, Mode, Rule, child_of, is_rule_key, rule_key};

use super::*;

const DEFAULT_MAX_REQUEST_BYTES: u64 = 3 << 19;

fn keys_rule(prefix: &str, max_keys: u64) -> Rule {
    Rule { prefix: prefix.into(), max_keys: Some(max_keys), ..Rule::default() }
}

fn bytes_rule(prefix: &str, max_bytes: u64) -> Rule {
    Rule { prefix: prefix.into(), max_bytes: Some(max_bytes), ..Rule::default() }
}

fn sized(key: impl AsRef<[u8]>, value_len: usize) -> pb::PutRequest {
    let (key, value) = (key.as_ref().to_vec().into(), vec![b'v'; value_len].into());
    pb::PutRequest { key, value, ..Default::default() }
}

fn put_of(put: pb::PutRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { put: Some(put), ..Default::default() }
}

fn txn_of(txn: pb::TxnRequest) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

impl Machine {
    fn set_rule(&mut self, rule: &Rule) {
        for Entry { key, value } in rule.entries() {
            if let Some(value) = value {
                self.put(pb::PutRequest { value: value.into(), ..sized(key, 0) });
            }
        }
    }

    fn delete(&mut self, key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>) {
        let (key, range_end) = (key.as_ref().to_vec().into(), range_end.as_ref().to_vec().into());
        let delete_range = Some(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
        self.apply(pb::InternalRaftRequest { delete_range, ..Default::default() });
    }

    fn report(&self) -> Report {
        self.shared.prefix_quotas().report(&self.store, 100)
    }

    fn finish_counting(&self) {
        while self.shared.prefix_quotas().count_step(&self.store) {}
    }

    fn admit(&self, request: &pb::InternalRaftRequest) -> Result<Reservation, String> {
        self.admit_at(request, Duration::ZERO)
    }

    fn admit_at(&self, request: &pb::InternalRaftRequest, now: Duration) -> Result<Reservation, String> {
        let pace = || Pace { now, max_request_bytes: DEFAULT_MAX_REQUEST_BYTES };
        match self.shared.prefix_quotas().admit(&self.store, request, &pace) {
            Verdict::Admitted(reservation) => Ok(reservation),
            Verdict::Contended => Err("contended".to_owned()),
            Verdict::Refused(refusal) => Err(refusal.to_string()),
        }
    }

    /// Applies a request if it is admitted.
    fn offer(&mut self, request: pb::InternalRaftRequest) -> Result<(), String> {
        let _reservation = self.admit(&request)?;
        self.apply(request).result.map(drop).map_err(|error| error.to_string())
    }

    fn offer_put(&mut self, key: impl AsRef<[u8]>, value_len: usize) -> Result<(), String> {
        self.offer(put_of(sized(key, value_len)))
    }

    /// Compares the counts of all rules that are fully counted with a scan of the records. Returns how many those are.
    fn check_counts(&self) -> usize {
        let all =
            self.store.range(&RangeQuery::new(KeyRange::From("".into()))).unwrap().kvs.decode().unwrap();
        let mut checked = 0;
        for report in self.report().rules.into_iter().filter(|report| !report.is_counting) {
            let (prefix, mut total) = (&report.rule.prefix, Usage::default());
            let mut children: BTreeMap<&[u8], Usage> = BTreeMap::new();
            for kv in all.iter().filter(|kv| kv.key.starts_with(prefix) && !is_rule_key(&kv.key)) {
                for usage in [&mut total, children.entry(child_of(prefix.len(), &kv.key)).or_default()] {
                    usage.keys += 1;
                    usage.bytes += kv.encoded_len() as u64;
                }
            }
            assert_eq!(report.total, total, "{:?}", report.rule);
            for (child, usage) in &report.children {
                assert_eq!(children.get(&child[..]), Some(usage), "{child:?} of {:?}", report.rule);
            }
            for (child, usage) in children.into_iter().filter(|_| report.rule.each_child) {
                let found = self.shared.prefix_quotas().usage_for(&self.store, child);
                assert!(found.contains(&(prefix.clone(), usage)), "{child:?}: {found:?}, expected {usage:?}");
            }
            checked += 1;
        }
        checked
    }
}

/// Returns a short key from a small alphabet, so that keys are often prefixes of each other.
fn random_key(random: &mut SeededRandom, max_len: u64) -> Vec<u8> {
    (0..=random.below(max_len)).map(|_| b"ab//\xff"[random.below(5) as usize]).collect()
}

fn random_txn(random: &mut SeededRandom, depth: u64) -> pb::TxnRequest {
    let mut branch = || {
        let ops = (0..random.below(4)).map(|_| match random.below(6) {
            0 if depth > 0 => Request::RequestTxn(random_txn(random, depth - 1)),
            1 => {
                let (key, range_end) = (random_key(random, 4).into(), random_key(random, 4).into());
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            _ => Request::RequestPut(sized(random_key(random, 5), random.below(900) as usize)),
        });
        ops.map(op).collect()
    };
    let (success, failure) = (branch(), branch());
    pb::TxnRequest { compare: vec![mod_is("absent", random.below(2) as i64)], success, failure }
}

#[test]
fn counts_equal_a_scan_while_rules_and_keys_change() {
    let mut checked = 0;
    for seed in 0..30 {
        let (mut random, mut machine) = (SeededRandom::new(seed), Machine::new(Quota::Off));
        let bounds =
            Bounds { children: 4 << (seed % 4), step_keys: 1 + seed as usize % 5, immediate_steps: 1 };
        machine.shared.prefix_quotas().set_bounds(bounds);
        for _ in 0..300 {
            let prefix = random_key(&mut random, 3).split_off(1);
            match random.below(24) {
                0 | 1 => {
                    machine.set_rule(&Rule { prefix, each_child: random.below(3) > 0, ..keys_rule("", 5) })
                }
                2 => machine.delete(rule_key(&prefix), ""),
                3 => machine.delete(random_key(&mut random, 5), ""),
                4 => drop(machine.grant(1)),
                5 => {
                    let lease_revoke = Some(pb::LeaseRevokeRequest { id: 1 });
                    machine.apply(pb::InternalRaftRequest { lease_revoke, ..Default::default() });
                }
                6 => {
                    let revision = machine.store.current_revision();
                    let compaction = Some(Box::new(pb::CompactionRequest { revision, physical: false }));
                    let applied = machine.apply(pb::InternalRaftRequest { compaction, ..Default::default() });
                    if let Some(FollowUp::Compact(mut job)) = applied.follow_up {
                        while !machine.store.compaction_step(&mut job).unwrap().finished {}
                    }
                }
                7..11 => drop(machine.txn(random_txn(&mut random, 2))),
                _ => {
                    let put = sized(random_key(&mut random, 5), random.below(3000) as usize);
                    machine.put(pb::PutRequest { lease: i64::from(random.below(4) == 0), ..put });
                }
            }
            for _ in 0..random.below(4) {
                machine.shared.prefix_quotas().count_step(&machine.store);
            }
            // Admission may start to track a child.
            drop(machine.admit(&txn_of(random_txn(&mut random, 1))));
            checked += machine.check_counts();
            let tracked: usize = machine.report().rules.iter().map(|rule| rule.tracked_children).sum();
            assert!(tracked <= bounds.children, "seed {seed}: {tracked} children");
        }
        machine.backend.commit().unwrap();
        let rules = machine.report().rules.len();
        let disk = machine.disk.clone();
        drop(machine);
        assert_eq!(Machine::open(disk, Quota::Off).check_counts(), rules, "seed {seed}, after a restart");
    }
    assert!(checked > 10_000, "only {checked} comparisons");
}

#[test]
fn a_full_prefix_refuses_only_new_keys() {
    let mut machine = Machine::new(Quota::Off);
    machine.set_rule(&keys_rule("/a\x1b/", 2));
    machine.offer_put("/a\x1b/1", 1).unwrap();
    machine.offer_put("/a\x1b/2", 1).unwrap();
    assert_eq!(
        machine.offer_put("/a\x1b/3", 1).unwrap_err(),
        r#"retcd: prefix quota exceeded: the rule for "/a\x1b/" allows at most 2 keys; delete keys or raise the limit with etcdctl quota set"#
    );
    machine.offer_put("/a\x1b/2", 100_000).unwrap();
    machine.offer_put("/b", 1).unwrap();
    machine.delete("/a\x1b/1", "");
    machine.offer_put("/a\x1b/3", 1).unwrap();
}

#[test]
fn nested_rules_all_hold_and_the_innermost_is_named() {
    let mut machine = Machine::new(Quota::Off);
    machine.set_rule(&keys_rule("/t", 3));
    machine.set_rule(&Rule { each_child: true, ..keys_rule("/t/", 2) });
    machine.set_rule(&keys_rule("/t/b/", 100));
    for key in ["/t/a/1", "/t/a/2", "/t/b/1"] {
        machine.offer_put(key, 1).unwrap();
    }
    let refusal = machine.offer_put("/t/a/3", 1).unwrap_err();
    assert!(refusal.contains(r#"each child of "/t/" allows at most 2 keys in "/t/a/";"#), "{refusal}");
    for key in ["/t/b/2", "/t/c/1"] {
        assert!(machine.offer_put(key, 1).unwrap_err().contains(r#"the rule for "/t" allows at most 3"#));
    }
}

#[test]
fn a_transaction_is_charged_for_its_more_expensive_branch() {
    let mut machine = Machine::new(Quota::Off);
    machine.set_rule(&keys_rule("k", 2));
    let txn = |success, failure| pb::TxnRequest { compare: vec![], success, failure };
    let two = || vec![put_op("k1", ""), put_op("k2", "")];
    assert!(machine.admit(&txn_of(txn(two(), two()))).is_ok());
    let nested = op(Request::RequestTxn(txn(vec![], two())));
    assert!(machine.admit(&txn_of(txn(vec![], vec![put_op("k3", ""), nested]))).is_err());
}

#[test]
fn a_conflicting_update_is_not_mistaken_for_a_creation() {
    let mut machine = Machine::new(Quota::Off);
    machine.put(put("k1", "old"));
    let written = machine.store.current_revision();
    machine.set_rule(&keys_rule("k", 0));
    let swap = |revision| {
        let (compare, success) = (vec![mod_is("k1", revision)], vec![put_op("k1", "new")]);
        txn_of(pb::TxnRequest { compare, success, failure: vec![get_op("k1")] })
    };
    machine.offer(swap(written)).unwrap();
    machine.delete("k1", "");
    machine.offer(swap(written)).unwrap();
    // These compares may succeed: the key is absent, and may be written at a revision that this member has not seen.
    for revision in [0, machine.store.current_revision() + 1] {
        assert!(machine.offer(swap(revision)).is_err());
    }
    assert_eq!(machine.report().rules[0].total.keys, 0);
}

#[test]
fn updates_have_a_bounded_slack_even_far_above_the_limit() {
    let mut machine = Machine::new(Quota::Off);
    for number in 0..10 {
        machine.put(sized(format!("k{number}"), 100_000));
    }
    machine.set_rule(&bytes_rule("k", 1000));
    let before = machine.report().rules[0].total.bytes;
    assert!(machine.offer_put("k-new", 0).unwrap_err().contains("at most 1000 bytes"));
    let mut grow = |key: &str, step: usize| {
        let steps = (1..1000).take_while(|count| machine.offer_put(key, 100_000 + count * step).is_ok());
        steps.count() * step
    };
    assert_eq!(grow("k0", 10_000), 50_000, "large updates get half of the slack");
    assert_eq!(grow("k1", 1000), 50_000, "small updates get the rest");
    assert!(machine.report().rules[0].total.bytes <= before + before / 10);
    assert!(machine.offer_put("k2", 101_000).is_err());
    // Revisions and versions get longer, but the value does not.
    for _ in 0..150 {
        machine.offer_put("k2", 100_000).unwrap();
    }
    machine.delete("k3", "");
    machine.offer_put("k2", 101_000).unwrap();
}

#[test]
fn objects_can_be_marked_for_deletion_after_updates_have_used_the_slack() {
    let encodings: [(&[u8], &[u8]); 3] = [
        (br#"{"metadata":{"name":"#, br#"{"metadata":{"deletionTimestamp":"#),
        (b"k8s\0\x12\x04\x0a\x02\x42\0", b"k8s\0\x12\x04\x0a\x02\x4a\0"),
        (b"k8s:enc:aescbc:v1:", b"k8s:enc:aescbc:v1:"),
    ];
    for (unmarked, marked) in encodings {
        let mut machine = Machine::new(Quota::Off);
        for number in 0..100 {
            machine.put(sized(format!("k{number}"), 1000));
        }
        machine.set_rule(&bytes_rule("k", 100_000));
        let mut accepts = |number: usize, start: &[u8], len: usize| {
            let mut value = start.to_vec();
            value.resize(len, b' ');
            machine
                .offer(put_of(pb::PutRequest { value: value.into(), ..sized(format!("k{number}"), 0) }))
                .is_ok()
        };

        let lengths: Vec<_> =
            (0..100).map(|number| if accepts(number, unmarked, 1400) { 1400 } else { 1000 }).collect();
        assert_eq!((lengths[0], lengths[99]), (1400, 1000));

        assert!((0..100).all(|number| accepts(number, marked, lengths[number] + 100)));
        assert!(!accepts(100, marked, 100), "the mark allows no new key");
        assert!(!accepts(0, marked, 500_000), "the growth stays bounded");
    }
}

#[test]
fn reservations_hold_space_until_they_are_dropped() {
    let mut machine = Machine::new(Quota::Off);
    machine.set_rule(&Rule { each_child: true, ..keys_rule("/", 10) });
    let create = |child: &str, number: usize| put_of(sized(format!("/{child}/{number}"), 1));
    let mut held: Vec<_> = (0..10).map(|number| machine.admit(&create("a", number)).unwrap()).collect();
    assert_eq!(machine.admit(&create("a", 10)).err().unwrap(), "contended");
    assert!(machine.admit(&create("b", 0)).is_ok());
    machine.set_rule(&keys_rule("!", 1));
    assert!(machine.admit(&create("a", 10)).is_err(), "reservations survive a change of the rules");
    held.pop();
    assert!(machine.admit(&create("a", 10)).is_ok());
}

#[test]
fn warn_mode_only_counts() {
    let mut machine = Machine::new(Quota::Off);
    machine.set_rule(&Rule { mode: Mode::Warn, ..keys_rule("k", 1) });
    for key in ["k1", "k2", "k3"] {
        machine.offer_put(key, 1).unwrap();
    }
    let rule = &machine.report().rules[0];
    assert_eq!((rule.total.keys, rule.warned, rule.refused), (3, 2, 0));
    let summaries = machine.shared.prefix_quotas().take_summaries();
    assert_eq!(summaries.iter().map(|one| (one.mode, one.count)).collect::<Vec<_>>(), [(Mode::Warn, 2)]);
    assert!(machine.shared.prefix_quotas().take_summaries().is_empty());
}

#[test]
fn a_heavy_child_is_capped_among_more_children_than_are_tracked() {
    let mut machine = Machine::new(Quota::Off);
    machine.shared.prefix_quotas().set_bounds(Bounds { children: 16, ..Bounds::default() });
    machine.set_rule(&Rule { each_child: true, ..keys_rule("/", 20) });
    let heavy = format!("/{}", "x".repeat(5000));
    for number in 0..2000 {
        machine.offer_put(format!("/{number}/key"), 1).unwrap();
        if number % 50 == 0 {
            assert_eq!(machine.offer_put(format!("{heavy}{number}"), 1).is_ok(), number / 50 < 20);
        }
    }
    let children = &machine.report().rules[0].children;
    assert!(children.len() <= 16);
    assert_eq!((&children[0].0[..], children[0].1.keys), (&heavy.as_bytes()[..257], 20));
}

/// Measuring such a child for every write would visit all of its deleted keys, and stall all other writes meanwhile.
#[test]
fn a_child_with_many_deleted_keys_is_measured_only_once() {
    let mut machine = Machine::new(Quota::Off);
    machine.shared.prefix_quotas().set_bounds(Bounds { children: 16, ..Bounds::default() });
    machine.set_rule(&Rule { each_child: true, ..keys_rule("/", 1) });
    let use_as_queue = |machine: &mut Machine, child: &str| {
        for number in 0..20 {
            machine.put(sized(format!("{child}{number}"), 1));
            machine.delete(format!("{child}{number}"), "");
        }
    };
    use_as_queue(&mut machine, "/full/");
    machine.put(sized("/full/key", 1));
    for number in 0..16 {
        machine.put(sized(format!("/other{number}/key"), 1));
    }
    let tracked_and_listed = |machine: &Machine| {
        let rule = machine.report().rules.remove(0);
        (rule.tracked_children, rule.children.len())
    };
    assert_eq!(tracked_and_listed(&machine), (12, 12), "the first children have been evicted");

    assert!(machine.offer_put("/full/more", 1).is_err());
    assert_eq!(tracked_and_listed(&machine), (13, 13), "a refused write is enough to track the child");
    use_as_queue(&mut machine, "/empty/");
    assert_eq!(tracked_and_listed(&machine), (14, 13), "an empty child stays tracked, but is not listed");
    assert_eq!(machine.check_counts(), 1);
}

#[test]
fn the_refusal_for_the_longest_binary_prefix_fits_into_grpc_metadata() {
    let mut machine = Machine::new(Quota::Off);
    let prefix = vec![0xff; prefix_quota::MAX_PREFIX_BYTES];
    machine.set_rule(&Rule { prefix, each_child: true, ..keys_rule("", 0) });
    let refusal = machine.offer_put([0xff; 5000], 1).unwrap_err();
    assert!(refusal.len() < 4096 && refusal.contains(r#"\xff"... allows at most 0 keys"#), "{refusal}");
}

#[test]
fn a_rule_over_many_keys_is_counted_in_steps() {
    let mut machine = Machine::new(Quota::Off);
    machine.shared.prefix_quotas().set_bounds(Bounds {
        step_keys: 10,
        immediate_steps: 2,
        ..Bounds::default()
    });
    for number in 0..3000 {
        machine.put(sized(format!("k{number}"), 1));
    }
    machine.set_rule(&keys_rule("k", 15));
    let rule = &machine.report().rules[0];
    assert_eq!((rule.is_counting, rule.total.keys), (true, 20));
    assert!(machine.offer_put("k-new", 1).is_err(), "a lower bound above the limit is enough to refuse");
    machine.finish_counting();
    machine.delete("k1", "k9");
    assert_eq!(machine.check_counts(), 1);
}

#[test]
fn unreadable_and_excess_rules_are_reported_and_ignored() {
    let mut machine = Machine::new(Quota::Off);
    machine.grant(1);
    let zero = keys_rule("", 0).value();
    machine.put(sized(rule_key(b"a"), 10));
    machine.put(sized(rule_key(b"b"), 100_000));
    machine.put(pb::PutRequest { lease: 1, value: zero.clone().into(), ..sized(rule_key(b"c"), 0) });
    machine.put(pb::PutRequest { value: zero.clone().into(), ..sized(rule_key(&[b'd'; 100_000]), 0) });
    let unreadable = machine.report().ignored.unreadable;
    assert_eq!(unreadable.len(), 4);
    for ((key, reason), expected) in
        unreadable.iter().zip(["JSON", "value is longer", "lease", "prefix is longer"])
    {
        assert!(key.len() < 2000 && reason.contains(expected), "{reason}");
    }
    assert!(!machine.shared.prefix_quotas().has_rules());

    let rule = |number| pb::PutRequest {
        value: zero.clone().into(),
        ..sized(format!("__retcd/quota/e{number:04}"), 0)
    };
    let success = (0..MAX_RULES).map(|number| op(Request::RequestPut(rule(number)))).collect();
    machine.txn(pb::TxnRequest { success, ..Default::default() }).unwrap();
    let report = machine.report();
    assert_eq!((report.rules.len(), report.ignored.excess), (MAX_RULES - 4, 4));
    assert!(machine.offer_put("e1019", 1).is_err());
    machine.offer_put("e1020", 1).unwrap();

    machine.delete("\0", "\0");
    let report = machine.report();
    assert_eq!((report.rules.len(), report.ignored), (0, Default::default()));
}
