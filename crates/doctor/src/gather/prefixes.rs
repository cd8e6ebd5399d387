//! Counts the quota rules, and looks for a prefix that takes most of the database quota.

use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::{QuotaListRequest, QuotaRule, TopSpaceRequest, TopSpaceResponse, TopSpaceRow};
use client::{Code, Error};
use prefix_quota::{RULE_PREFIX, RULE_RANGE_END, child_of, is_rule_key};

use super::Access;
use crate::judge::prefixes::{LARGE_PART, enforces, overhead, used_part};
use crate::judge::space::quota_of;
use crate::keys::Key;
use crate::observed::{LargePrefix, Observed, Seen};

/// The prefixes under which Kubernetes and OpenShift store everything. A rule for one of them would refuse pods and
/// leases too, so the doctor never recommends it.
const KUBERNETES: [&[u8]; 2] = [b"/registry/", b"/kubernetes.io/"];
/// Resources by which another `--etcd-prefix` is recognised. One alone could also be the name of a namespace.
const RESOURCES: [&str; 5] = ["leases/", "masterleases/", "namespaces/", "pods/", "ranges/"];
/// How many directories of a key are tried as an `--etcd-prefix`.
const MAX_ROOT_DEPTH: usize = 8;

pub async fn count_rules(access: &Access, url: &str) -> Result<u64, Error> {
    let client = access.client(url, access.options.credentials.clone()).await?;
    let request = pb::RangeRequest {
        range_end: RULE_RANGE_END.into(),
        count_only: true,
        serializable: true,
        ..client::Op::get(RULE_PREFIX)
    };
    Ok(client.call(request).await?.count.unsigned_abs())
}

/// Asks a retcd member for its largest prefixes. The member scans its index to answer, so it is asked only if its
/// database is full enough to hold a large prefix.
pub async fn large(access: &Access, observed: &Observed) -> Seen<Option<LargePrefix>> {
    let servers = observed.servers();
    let found = servers
        .iter()
        .find(|server| enforces(server) && used_part(server).is_some_and(|part| part > LARGE_PART));
    let Some((server, quota_bytes)) = found.and_then(|server| Some((server, quota_of(server)?))) else {
        return Seen::default();
    };
    let ask = async {
        let client = access.client(&server.endpoint.url, access.options.credentials.clone()).await?;
        let wait_ms = u32::try_from(access.patience.as_millis() * 3 / 4).unwrap_or(u32::MAX);
        tokio::try_join!(
            client.call(TopSpaceRequest { wait_ms }),
            client.call(QuotaListRequest { serializable: true, ..Default::default() }),
        )
    };
    match ask.await {
        Ok((space, _)) if !space.scanned => {
            Seen::Unseen("the member is still measuring them: run the doctor again".to_owned())
        }
        Ok((space, list)) => {
            let Some(large) = choose(&space, &list.rules, quota_bytes, server.status.in_use_bytes) else {
                return Seen::Known(None);
            };
            match holds_kubernetes(access, &server.endpoint.url, &large.prefix.0).await {
                Ok(is_cluster) => Seen::Known((!is_cluster).then_some(large)),
                Err(error) => Seen::Unseen(error.to_string()),
            }
        }
        Err(error) if error.code() == Some(Code::Unimplemented) => Seen::default(),
        Err(error) => Seen::Unseen(error.to_string()),
    }
}

/// Returns whether `prefix` contains a whole Kubernetes cluster, judging by the directories of its first key.
async fn holds_kubernetes(access: &Access, url: &str, prefix: &[u8]) -> Result<bool, Error> {
    let client = access.client(url, access.options.credentials.clone()).await?;
    let first_key = |prefix: Vec<u8>| {
        let (key, range_end) = client::internal::with_prefix(prefix);
        client.call(pb::RangeRequest {
            range_end,
            limit: 1,
            keys_only: true,
            serializable: true,
            ..client::Op::get(key)
        })
    };
    let Some(first) = first_key(prefix.to_vec()).await?.kvs.pop() else { return Ok(false) };

    let root_lengths: Vec<usize> = (prefix.len()..=first.key.len())
        .filter(|len| first.key[..*len].ends_with(b"/"))
        .take(MAX_ROOT_DEPTH)
        .collect();
    for len in root_lengths {
        let mut found = 0;
        for resource in RESOURCES {
            found += first_key([&first.key[..len], resource.as_bytes()].concat()).await?.kvs.len();
        }
        if found > 1 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Chooses the longest prefix that takes most of the quota. The rows are nested, so all others that do contain it.
fn choose(
    space: &TopSpaceResponse,
    rules: &[QuotaRule],
    quota_bytes: u64,
    in_use_bytes: u64,
) -> Option<LargePrefix> {
    let total = space.total.as_ref()?;
    // The size of the records that would fill the quota.
    let capacity = quota_bytes as f64 / overhead(in_use_bytes, total.live_bytes + total.history_bytes);
    let is_large = |row: &&TopSpaceRow| row.live_bytes as f64 > capacity * LARGE_PART;
    // A command-line argument cannot hold a NUL byte.
    let can_be_capped = |row: &&TopSpaceRow| {
        !row.is_namespace
            && !KUBERNETES.contains(&&row.prefix[..])
            && !row.prefix.contains(&0)
            && !is_rule_key(&row.prefix)
    };
    let row = space.rows.iter().filter(is_large).filter(can_be_capped).max_by_key(|row| row.prefix.len())?;
    let own_rule = rules.iter().find(|rule| rule.prefix == row.prefix && !rule.warn_only);
    Some(LargePrefix {
        prefix: Key(row.prefix.to_vec()),
        keys: row.live_keys,
        bytes: row.live_bytes,
        is_capped: rules.iter().any(|rule| caps(rule, row, capacity as u64)),
        max_keys: own_rule.and_then(|rule| rule.max_keys),
        write_rate: own_rule.and_then(|rule| rule.write_rate),
        limits_each_child: own_rule.is_some_and(|rule| rule.each_child),
        has_warn_rule: rules.iter().any(|rule| rule.prefix == row.prefix && rule.warn_only),
        quota_bytes,
        in_use_bytes,
        all_live_bytes: total.live_bytes,
        all_history_bytes: total.history_bytes,
    })
}

/// Returns whether a rule stops the keys of a row before their size reaches `capacity`, at their current average size.
fn caps(rule: &QuotaRule, row: &TopSpaceRow, capacity: u64) -> bool {
    // A rule for each child caps the row only if all keys of the row are in one child.
    let in_one_child =
        || child_of(rule.prefix.len(), &[&row.prefix[..], b"x/"].concat()).len() <= row.prefix.len();
    let by_keys = rule.max_keys.map(|keys| keys.saturating_mul(row.live_bytes / row.live_keys.max(1)));
    !rule.warn_only
        && row.prefix.starts_with(&rule.prefix)
        && (!rule.each_child || in_one_child())
        && rule.max_bytes.into_iter().chain(by_keys).any(|bytes| bytes < capacity)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(prefix: &'static str, live_bytes: u64) -> TopSpaceRow {
        TopSpaceRow { prefix: prefix.into(), live_keys: 10, live_bytes, ..Default::default() }
    }

    #[test]
    fn the_resource_is_chosen_and_never_all_of_kubernetes() {
        let chosen = |quota_bytes, rows: &[TopSpaceRow]| {
            let total = Some(row("", 900));
            let space = TopSpaceResponse { total, rows: rows.to_vec(), ..Default::default() };
            choose(&space, &[], quota_bytes, 900).map(|large| String::from_utf8(large.prefix.0).unwrap())
        };
        let namespace = TopSpaceRow { is_namespace: true, ..row("/registry/x.io/reports/dev/", 600) };
        let rows = [
            row("/registry/", 900),
            row("/registry/x.io/", 700),
            row("/registry/x.io/reports/", 600),
            namespace,
        ];
        assert_eq!(chosen(1000, &rows).as_deref(), Some("/registry/x.io/reports/"));
        assert_eq!(chosen(1500, &rows), None);
        assert_eq!(chosen(1000, &[row("a/", 600), row("a/\0/", 600)]).as_deref(), Some("a/"));
    }

    #[test]
    fn a_prefix_is_measured_by_the_space_that_it_takes_in_the_database() {
        let space =
            TopSpaceResponse { total: Some(row("", 450)), rows: vec![row("a/", 400)], ..Default::default() };
        let rule = QuotaRule { prefix: "a/".into(), max_bytes: Some(600), ..Default::default() };
        assert_eq!(choose(&space, &[], 1000, 450), None);
        // At twice their size, records of 600 bytes exceed the quota.
        assert!(choose(&space, &[rule], 1000, 900).is_some_and(|large| !large.is_capped));

        // Only an enforced rate of the same prefix belongs in the printed rule.
        for (prefix, warn_only, expected) in
            [("a/", false, Some(2000)), ("a/", true, None), ("a", false, None)]
        {
            let rule =
                QuotaRule { prefix: prefix.into(), write_rate: Some(2000), warn_only, ..Default::default() };
            let large = choose(&space, &[rule], 1000, 900).unwrap();
            assert_eq!((large.write_rate, large.has_warn_rule), (expected, warn_only));
        }
    }

    #[test]
    fn only_a_rule_that_would_stop_the_growth_caps_a_prefix() {
        let check = |rule: QuotaRule| caps(&rule, &row("/t/a/", 600), 1000);
        let rule = |prefix: &'static str| QuotaRule {
            prefix: prefix.into(),
            max_bytes: Some(500),
            ..Default::default()
        };
        assert!(check(rule("/t/a/")) && check(rule("/t/")) && !check(rule("/t/a/b/")));
        assert!(check(QuotaRule { each_child: true, ..rule("/t/") }));
        assert!(!check(QuotaRule { each_child: true, ..rule("/t/a/") }));
        assert!(!check(QuotaRule { warn_only: true, ..rule("/t/a/") }));
        assert!(!check(QuotaRule { max_bytes: Some(1000), ..rule("/t/a/") }));
        assert!(check(QuotaRule { max_bytes: None, max_keys: Some(12), ..rule("/t/a/") }));
        assert!(!check(QuotaRule { max_bytes: None, max_keys: Some(100), ..rule("/t/a/") }));
    }
}
