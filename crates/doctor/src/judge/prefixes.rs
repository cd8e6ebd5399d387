//! Checks the quota rules for key prefixes, and whether one prefix is filling the database. The causes are listed with
//! those of the section `space`.
//!
//! The checks of the rules use only metrics and a count of keys, so they need no root role.

use std::collections::BTreeMap;

use gotext::size;

use super::list;
use super::space::{HOURS, QUOTA_WARNING, filled, hours_until_full, is_full, quota_of};
use crate::finding::{Finding, Level};
use crate::metrics::Metrics;
use crate::observed::{LargePrefix, Observed, Server};

/// Every member that enforces rules exports this metric, even if there are no rules.
const UNREADABLE: &str = "retcd_prefix_quota_unreadable_rules";
/// A prefix is reported if its live keys take more than this fraction of the database quota.
pub(crate) const LARGE_PART: f64 = 0.5;
/// A rule that refused writes earlier is reported only while its use is at least this fraction of a limit.
const STILL_FULL: f64 = 0.9;
/// Keys must be deleted if a compaction would leave more than this fraction of the quota in use.
const AFTER_COMPACTION: f64 = 0.9;
/// A compaction is recommended together with a rule if history takes at least this fraction of the quota.
const MUCH_HISTORY: f64 = 0.1;
/// The highest plausible ratio of the space in use to the size of the records. The ratio is higher only for a moment,
/// while a compaction removes records that the index no longer lists.
const MAX_OVERHEAD: f64 = 2.5;
/// The number of rules that a finding names.
const NAMED: usize = 5;
/// The shell reads the revision when it runs the command, so that the compaction includes keys that were just deleted.
const COMPACT: &str = "etcdctl compaction --physical \"$(etcdctl get doctor -w fields | awk '/^\"Revision\"/ { print $3 }')\" \
    # discards all history; fails harmlessly if the cluster has already done that";
/// A prefix has one rule, so a limit on the total would remove the limits of all children.
const REVIEW_CHILD_RULE: &str = "etcdctl quota list # then lower the limits for each child with etcdctl quota set --each-child, \
    and repeat the rule's other limits";

pub(super) fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::from_iter(large(observed));
    let refused = ("retcd_prefix_quota_refused_total", "writes were refused by");
    let warned =
        ("retcd_prefix_quota_warned_total", "writes were accepted in warn mode although they exceeded");
    found
        .extend([refused, warned].into_iter().filter_map(|(counter, text)| reached(observed, counter, text)));
    found.extend(unreadable(observed));
    found.extend(unenforced(observed));
    found
}

/// Returns whether a member's metrics show that it enforces rules.
pub(crate) fn enforces(server: &Server<'_>) -> bool {
    server.endpoint.metrics.known().is_some_and(|samples| samples.value(UNREADABLE).is_some())
}

/// Returns the fraction of its quota that a member uses.
pub(crate) fn used_part(server: &Server<'_>) -> Option<f64> {
    Some(filled(server) as f64 / quota_of(server)? as f64)
}

/// Returns the space that a byte of records takes in the database. Pages are not full and each record has a header, so
/// records of some sizes take twice their size. Rules count records, whereas the database quota counts pages.
pub(crate) fn overhead(in_use_bytes: u64, record_bytes: u64) -> f64 {
    (in_use_bytes as f64 / record_bytes.max(1) as f64).clamp(1.0, MAX_OVERHEAD)
}

/// Returns whether a database is full, is close to its quota, or would reach it within hours at the current rate.
pub(crate) fn is_filling(observed: &Observed) -> bool {
    let is_filling = |server: &Server<'_>| {
        used_part(server).is_some_and(|part| part >= QUOTA_WARNING)
            || hours_until_full(server).is_some_and(|(hours, _)| hours < HOURS)
    };
    is_full(observed) || observed.servers().iter().any(is_filling)
}

fn large(observed: &Observed) -> Option<Finding> {
    let large =
        observed.large_prefix.known()?.as_ref().filter(|large| !large.is_capped && is_filling(observed))?;
    let LargePrefix { prefix, keys, bytes, .. } = large;
    let overhead = overhead(large.in_use_bytes, large.all_live_bytes + large.all_history_bytes);
    // The size of the records that would fill the quota.
    let capacity = large.quota_bytes as f64 / overhead;
    let limit = size((capacity * LARGE_PART) as u64).replace(' ', "");
    // `quota set` replaces the whole rule, so the command repeats its other limits.
    let max_keys = large.max_keys.map(|count| format!("--max-keys {count} ")).unwrap_or_default();
    let write_rate = large.write_rate.map(|rate| format!("--write-rate {rate} ")).unwrap_or_default();
    let loss = if large.has_warn_rule { "; replaces the prefix's rule in warn mode" } else { "" };
    let set = |flags: &str, ending: &str| {
        if large.limits_each_child {
            return REVIEW_CHILD_RULE.to_owned();
        }
        format!(
            "etcdctl quota set {flags}{max_keys}{write_rate}--max-bytes {limit} {} {ending}{loss}",
            prefix.words()
        )
    };
    let inspect =
        format!("etcdctl get --prefix --keys-only --limit 20 {} # see what the keys are", prefix.words());
    let (level, steps) = match is_full(observed) {
        false => {
            let mut steps = vec![inspect, set("", "# refuses new keys under this prefix")];
            if large.all_history_bytes as f64 >= capacity * MUCH_HISTORY {
                steps.push(COMPACT.to_owned());
            }
            (Level::Warning, steps)
        }
        true => {
            // A rule is a key, so the alarm refuses it too. The command starts first, because the client that filled the
            // database may take the freed space faster than a person can type.
            let mut steps = vec![set("--wait ", "& # stores the rule as soon as writes work again")];
            let live = large.all_live_bytes as f64;
            if live > capacity * AFTER_COMPACTION {
                steps.push(inspect);
                steps.push(format!(
                    "etcdctl del --prefix UNNEEDED # permanently deletes keys: replace UNNEEDED by a prefix that holds at \
                     least {}, or raise --quota-backend-bytes instead",
                    size((live - capacity * QUOTA_WARNING) as u64)
                ));
            }
            steps.push(COMPACT.to_owned());
            steps.push("etcdctl defrag --cluster && etcdctl alarm disarm".to_owned());
            (Level::Error, steps)
        }
    };
    let text = format!(
        "the keys under {prefix} take more than half of the database quota, and no quota rule caps them"
    );
    let measured = format!(
        "about {} of the database, for {} with a size of {}",
        size((*bytes as f64 * overhead) as u64),
        crate::text::counted(*keys, "key"),
        size(*bytes)
    );
    let half = size((large.quota_bytes as f64 * LARGE_PART) as u64);
    Some(Finding::new("large-prefix", level, text, steps.join("\n")).measured(measured, half))
}

/// Reports the rules whose `counter` grew between the samples, or grew earlier while the rule is still nearly full.
/// A client that backs off may not retry between the samples.
fn reached(observed: &Observed, counter: &str, text: &str) -> Option<Finding> {
    let mut counts = BTreeMap::<&str, f64>::new();
    for (_, _, samples) in observed.samples() {
        let grown = samples.grown_by(counter, "prefix");
        for (prefix, count) in samples.last.by(counter, "prefix") {
            if grown.contains_key(prefix) || (count > 0.0 && is_nearly_full(&samples.last, prefix)) {
                *counts.entry(prefix).or_default() += count;
            }
        }
    }
    // The label is the prefix with Go's escapes, so it only lacks the quotes.
    let mut names: Vec<_> = counts.keys().take(NAMED).map(|label| format!("\"{label}\"")).collect();
    names.extend((counts.len() > NAMED).then(|| format!("{} more", counts.len() - NAMED)));
    let rules = if counts.len() == 1 { "rule" } else { "rules" };
    let next = "etcdctl quota list # then fix the client, or raise the limit with etcdctl quota set, \
        and repeat the rule's other limits, its --mode and any --each-child";
    (!counts.is_empty()).then(|| {
        Finding::warning(
            "prefix-quota-reached",
            format!("{text} the quota {rules} for {}", list(&names)),
            next,
        )
        .measured(format!("{:.0} writes since the members started", counts.values().sum::<f64>()), "0")
    })
}

fn is_nearly_full(metrics: &Metrics, prefix: &str) -> bool {
    ["keys", "bytes"].into_iter().any(|resource| {
        let value = |name: &str| metrics.labelled(name, &[("prefix", prefix), ("resource", resource)]);
        let pair = value("retcd_prefix_quota_used").zip(value("retcd_prefix_quota_limit"));
        pair.is_some_and(|(used, limit)| used >= limit * STILL_FULL)
    })
}

fn unreadable(observed: &Observed) -> Option<Finding> {
    let count =
        observed.samples().filter_map(|(_, _, samples)| samples.value(UNREADABLE)).reduce(f64::max)?;
    (count > 0.0).then(|| {
        let text = format!(
            "members ignore {} that they cannot read",
            crate::text::counted(count as u64, "quota rule")
        );
        Finding::warning("prefix-quota-invalid", text, "etcdctl quota list # names each rule and the reason")
    })
}

fn unenforced(observed: &Observed) -> Vec<Finding> {
    // A user who may not count the rule keys still sees the rules in the metrics of the members that enforce them.
    let has_rules = observed.quota_rules.known().is_some_and(|count| *count > 0)
        || observed.samples().any(|(_, _, samples)| samples.value("retcd_prefix_quota_limit").is_some());
    let text = "quota rules are not enforced on writes through this member, because it runs etcd or an older retcd release";
    let next = "etcdctl quota list # run the current retcd on this member, send writes to other members, or delete the rules";
    observed
        .samples()
        // Only a member's own metrics show what it runs. A proxy's metrics lack this one.
        .filter(|(_, _, samples)| has_rules && samples.value("etcd_server_has_leader").is_some())
        .filter(|(_, server, _)| !enforces(server) && !server.status.is_learner)
        .map(|(name, ..)| Finding::warning("prefix-quota-ignored", text, next).of(name))
        .collect()
}
