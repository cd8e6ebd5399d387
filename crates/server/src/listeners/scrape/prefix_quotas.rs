//! The metrics of prefix quotas. All series are replaced at each scrape, so those of a deleted rule disappear.

use apply::prefix_quotas::RuleReport;
use prefix_quota::label;

use crate::metrics::Metrics;
use crate::node::Node;

pub(super) fn refresh(node: &Node, metrics: &Metrics) {
    let report = node.shared().prefix_quotas().report(&node.parts().store, 0);
    let (mut used, mut limits, mut refusals, mut warnings) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    for RuleReport { rule, highest, refused, warned, .. } in report.rules {
        let prefix = label(&rule.prefix);
        for (resource, value, limit) in
            [("keys", highest.keys, rule.max_keys), ("bytes", highest.bytes, rule.max_bytes)]
        {
            let labels = [prefix.clone(), resource.to_owned()];
            limits.extend(limit.map(|limit| (labels.clone(), gauge(limit))));
            used.push((labels, gauge(value)));
        }
        limits.extend(rule.write_rate.map(|rate| ([prefix.clone(), "write_rate".to_owned()], gauge(rate))));
        refusals.push(([prefix.clone()], refused));
        warnings.push(([prefix], warned));
    }
    metrics.prefix_quota_used.replace(used);
    metrics.prefix_quota_limit.replace(limits);
    metrics.prefix_quota_refused.replace_counts(refusals);
    metrics.prefix_quota_warned.replace_counts(warnings);
    metrics.prefix_quota_unreadable.set_count(report.ignored.unreadable.len() as u64 + report.ignored.excess);
}
