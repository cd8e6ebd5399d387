//! Tests write rates, with a clock that the test sets.

use prefix_quota::RATE_REFUSAL;

use super::*;

const RATE: u64 = 10_000;

fn rate_rule(prefix: &str) -> Rule {
    Rule { prefix: prefix.into(), write_rate: Some(RATE), ..Rule::default() }
}

fn limited(rule: &Rule) -> Machine {
    let mut machine = Machine::new(Quota::Off);
    machine.set_rule(rule);
    machine.grant(1);
    machine
}

fn leased(key: &str, value_len: usize) -> pb::InternalRaftRequest {
    put_of(pb::PutRequest { lease: 1, ..sized(key, value_len) })
}

fn kept(key: &str) -> pb::PutRequest {
    pb::PutRequest { ignore_value: true, ..sized(key, 0) }
}

impl Machine {
    /// Offers a request until it is refused, without applying it. Returns how often it was admitted.
    fn exhaust(&self, request: &pb::InternalRaftRequest, now: Duration) -> usize {
        (0..100_000).position(|_| self.admit_at(request, now).is_err()).expect("the rate refuses a write")
    }
}

#[test]
fn no_kind_of_write_adds_more_history_than_the_rate_allows_in_ten_minutes() {
    const SECONDS: u64 = 600;
    const MAX_REQUEST_BYTES: u64 = 20_000;
    let nested = |put| {
        let inner = pb::TxnRequest {
            compare: vec![mod_is("absent", 1)],
            failure: vec![op(Request::RequestPut(put))],
            ..Default::default()
        };
        txn_of(pb::TxnRequest { success: vec![op(Request::RequestTxn(inner))], ..Default::default() })
    };

    for (name, request) in [
        ("large", put_of(sized("/a/k", 15_000))),
        ("kept", put_of(kept("/a/k"))),
        ("nested", nested(kept("/a/k"))),
        ("leased", leased("/a/k", 3000)),
    ] {
        let mut machine = limited(&rate_rule("/a/"));
        machine.put(sized("/a/k", 15_000));

        let mut history_bytes = 0;
        for tenth in 0..10 * SECONDS {
            let pace = Pace { now: Duration::from_millis(100 * tenth), max_request_bytes: MAX_REQUEST_BYTES };
            if let Verdict::Admitted(_reservation) =
                machine.shared.prefix_quotas().admit(&machine.store, &request, &|| pace)
            {
                let events = machine.apply(request.clone()).events.expect("a revision");
                history_bytes += events.events.iter().map(|event| event.record.len() as u64).sum::<u64>();
            }
        }

        let allowed = RATE * SECONDS;
        assert!(
            (allowed * 9 / 10..allowed + 3 * MAX_REQUEST_BYTES).contains(&history_bytes),
            "{name}: {history_bytes}"
        );
    }
}

#[test]
fn empty_values_are_charged_and_refusals_are_not() {
    let machine = limited(&rate_rule("/a/"));
    let empty = put_of(sized("/a/k", 0));
    machine.exhaust(&empty, Duration::ZERO);

    for _ in 0..1000 {
        assert!(machine.admit(&empty).is_err_and(|text| text.starts_with(RATE_REFUSAL)));
    }
    // Each put costs 264 bytes.
    assert!((37..=38).contains(&machine.exhaust(&empty, Duration::from_secs(1))));
}

#[test]
fn a_throttled_prefix_can_delete_and_lock_and_delays_no_other() {
    let machine = limited(&Rule { each_child: true, ..rate_rule("/t/") });
    machine.exhaust(&put_of(sized("/t/a/k", 100_000)), Duration::ZERO);
    assert_eq!(
        machine.admit(&put_of(sized("/t/a/k", 1))).err().as_deref(),
        Some(
            r#"retcd: prefix write rate exceeded: the rule for each child of "/t/" allows at most 10 kB/s in "/t/a/"; wait and retry, or raise the limit with etcdctl quota set"#
        )
    );

    let deletion = txn_of(pb::TxnRequest { success: vec![delete_op("/t/a/k", "")], ..Default::default() });
    for request in
        [deletion, leased("/t/a/lock", 100), put_of(sized("/t/b/k", 1)), put_of(sized("/other", 1))]
    {
        assert!(machine.admit(&request).is_ok(), "{request:?}");
    }

    assert!(machine.admit(&leased("/t/a/large", 5000)).is_err());
    assert!((100..300).contains(&machine.exhaust(&leased("/t/a/lock", 0), Duration::ZERO)));
}

#[test]
fn a_lock_passes_beside_larger_writes_with_a_lease() {
    for value_len in [100, 1000, 3500] {
        let machine = limited(&rate_rule("/a/"));
        machine.exhaust(&put_of(sized("/a/k", 100_000)), Duration::ZERO);
        machine.exhaust(&leased("/a/heartbeat", value_len), Duration::ZERO);

        assert!(machine.admit(&leased("/a/lock", 0)).is_ok(), "{value_len}");
    }
}

#[test]
fn the_largest_request_passes_beside_small_ones_that_take_the_whole_rate() {
    let machine = limited(&rate_rule("/a/"));
    let largest = put_of(sized("/a/large", DEFAULT_MAX_REQUEST_BYTES as usize));
    assert!(machine.admit(&largest).is_ok());

    machine.exhaust(&put_of(sized("/a/k", 1000)), Duration::ZERO);
    assert!(machine.admit(&largest).is_ok());
    assert!(machine.admit(&largest).is_err());
}

#[test]
fn a_write_that_one_rule_refuses_is_charged_to_no_other() {
    let mut machine = limited(&rate_rule("/"));
    machine.set_rule(&keys_rule("/full/", 0));
    machine.set_rule(&Rule { write_rate: Some(RATE), ..keys_rule("/slow/", 100) });
    machine.exhaust(&put_of(sized("/slow/k", 100_000)), Duration::ZERO);
    // Only the outer rule gets a full bucket.
    machine.set_rule(&Rule { write_rate: Some(2 * RATE), ..rate_rule("/") });

    for key in ["/full/k", "/slow/k"].repeat(50) {
        assert!(machine.admit(&put_of(sized(key, 100_000))).is_err());
    }
    assert_eq!(machine.exhaust(&put_of(sized("/k", 100_000)), Duration::ZERO), 17);
}

#[test]
fn puts_that_keep_a_value_take_turns() {
    let machine = limited(&rate_rule("/a/"));
    let request = put_of(kept("/a/k"));

    let first = machine.admit(&request);
    assert_eq!(machine.admit(&request).err().as_deref(), Some("contended"));
    drop(first);
    assert!(machine.admit(&request).is_ok());
}

#[test]
fn warn_mode_counts_the_writes_above_the_rate() {
    let machine = limited(&Rule { mode: Mode::Warn, ..rate_rule("/a/") });
    for _ in 0..20 {
        assert!(machine.admit(&put_of(sized("/a/k", 100_000))).is_ok());
    }
    assert_eq!(machine.report().rules[0].warned, 3);
}
