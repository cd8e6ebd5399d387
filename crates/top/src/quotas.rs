//! Shows the use of each quota rule in the rows that it affects.

use client::proto::retcdpb::QuotaRule;

use crate::report::{Kind, Row, escape};

/// Sets [`Row::quota_percent`].
pub(crate) fn add_use(rows: &mut [Row], rules: &[QuotaRule]) {
    // A rule that only limits the write rate has no use to show. Its refusals count as errors.
    for rule in rules.iter().filter(|rule| rule.max_keys.is_some() || rule.max_bytes.is_some()) {
        if !rule.each_child {
            mark(rows, &escape(&rule.prefix), percent(rule, rule.keys, rule.bytes));
        }
        for child in &rule.children {
            mark(rows, &escape(&child.prefix), percent(rule, child.keys, child.bytes));
        }
    }
}

/// Returns the use of the limit that is closest to being reached.
fn percent(rule: &QuotaRule, keys: u64, bytes: u64) -> f64 {
    let share = |used: u64, limit: Option<u64>| match limit {
        None => 0.0,
        Some(0) => 100.0,
        Some(limit) => 100.0 * used as f64 / limit as f64,
    };
    share(keys, rule.max_keys).max(share(bytes, rule.max_bytes))
}

/// Marks the rows under `prefix`. If there are none, marks the row that contains it.
fn mark(rows: &mut [Row], prefix: &str, percent: f64) {
    let raise = |row: &mut Row| row.quota_percent = Some(percent.max(row.quota_percent.unwrap_or(0.0)));
    let named = rows.iter_mut().filter(|row| row.kind == Kind::Named);
    let (mut marked, others): (Vec<_>, Vec<_>) = named.partition(|row| row.name.starts_with(prefix));

    if marked.is_empty() {
        marked.extend(
            others.into_iter().filter(|row| prefix.starts_with(&row.name)).max_by_key(|row| row.name.len()),
        );
    }
    marked.into_iter().for_each(raise);
}

#[cfg(test)]
mod tests {
    use client::proto::retcdpb::QuotaChild;

    use super::*;

    #[test]
    fn a_row_shows_the_fullest_rule_that_affects_it() {
        let rule = |prefix: &'static str, keys| QuotaRule {
            prefix: prefix.into(),
            keys,
            max_keys: Some(200),
            ..Default::default()
        };
        let children = vec![QuotaChild { prefix: "/b/x/1/".into(), keys: 60, bytes: 0 }];
        let rules = [
            rule("/a/x/", 200),
            rule("/a/", 20),
            QuotaRule { each_child: true, children, ..rule("/b/x/", 900) },
        ];
        let mut rows =
            ["/a/x/", "/a/y/", "/b/", "/b/x/"].map(|name| Row { name: name.to_owned(), ..Row::default() });

        add_use(&mut rows, &rules);
        assert_eq!(rows.map(|row| row.quota_percent), [Some(100.0), Some(10.0), None, Some(30.0)]);
    }
}
