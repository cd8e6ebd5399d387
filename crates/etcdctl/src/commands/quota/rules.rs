//! The quota rules with their current use, and their output as lines, as a table and as JSON.
//!
//! Prefixes are arbitrary bytes. Text shows them in quotes with Go's escapes, and JSON has them in base64, like the
//! keys in the output of other commands.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::proto::mvccpb::KeyValue;
use client::proto::retcdpb::{QuotaChild, QuotaListResponse, QuotaRule, QuotaUnreadableRule};
use gotext::{counted, quote, size};
use prefix_quota::{MAX_RULES, Mode, RULE_PREFIX, Rule, combine, label, truncated};
use serde_json::{Value, json};

use super::delete_command;

const HEADING: [&str; 9] =
    ["PREFIX", "MODE", "KEYS", "MAX KEYS", "SIZE", "MAX SIZE", "REFUSED", "WARNED", "WRITE RATE"];

#[derive(Default)]
pub struct Listing {
    rules: Vec<Listed>,
    unreadable: Vec<QuotaUnreadableRule>,
    /// The number of rule keys after the first [`MAX_RULES`].
    excess: u64,
}

pub struct Listed {
    rule: Rule,
    /// The use, with the refusals of all members. `None` if no member counts.
    counts: Option<QuotaRule>,
}

/// Returns the keys that a rule covers, such as `each child of "/tenants/"`.
pub fn subject(rule: &Rule) -> String {
    match (rule.each_child, rule.prefix.is_empty()) {
        (true, _) => format!("each child of {}", quote(&rule.prefix)),
        (false, true) => "\"\" (all keys)".to_owned(),
        (false, false) => quote(&rule.prefix),
    }
}

/// Returns a rule's limits and mode, such as `at most 10 keys and 1.0 MB, mode enforce`.
pub fn limits(rule: &Rule) -> String {
    let write_rate = rule.write_rate.map(|bytes| format!("{} of writes per member", rate(bytes)));
    let limits: Vec<_> =
        [rule.max_keys.map(keys), rule.max_bytes.map(size), write_rate].into_iter().flatten().collect();
    format!("at most {}, mode {}", limits.join(" and "), rule.mode.name())
}

fn keys(count: u64) -> String {
    counted(count, "key")
}

fn rate(bytes_per_second: u64) -> String {
    format!("{}/s", size(bytes_per_second))
}

impl Listing {
    /// Takes the rules and their use from the first response, and adds up the refusals of all members.
    pub fn from_members(responses: &[&QuotaListResponse]) -> Option<Self> {
        let (first, others) = responses.split_first()?;
        let listed = |counts: &QuotaRule| {
            let mut counts = counts.clone();
            for response in others {
                if let Ok(index) = response.rules.binary_search_by(|other| other.prefix.cmp(&counts.prefix)) {
                    counts.refused += response.rules[index].refused;
                    counts.warned += response.rules[index].warned;
                }
            }
            let QuotaRule { max_keys, max_bytes, write_rate, each_child, .. } = counts;
            let mode = if counts.warn_only { Mode::Warn } else { Mode::Enforce };
            let rule =
                Rule { prefix: counts.prefix.to_vec(), max_keys, max_bytes, write_rate, each_child, mode };
            Listed { rule, counts: Some(counts) }
        };
        let rules = first.rules.iter().map(listed).collect();
        Some(Self { rules, unreadable: first.unreadable.clone(), excess: first.excess_rules })
    }

    /// Reads the rules from their keys as a member would, for a cluster in which no member does.
    pub fn from_keys(kvs: &[KeyValue]) -> Self {
        let mut listing = Self { excess: kvs.len().saturating_sub(MAX_RULES) as u64, ..Self::default() };
        let mut parts = Vec::new();
        for kv in kvs.iter().take(MAX_RULES) {
            let reason = match Rule::decode(&kv.key, &kv.value) {
                Ok(rule) if kv.lease == 0 => {
                    parts.push(rule);
                    continue;
                }
                Ok(_) => "the key is attached to a lease".to_owned(),
                Err(error) => error.to_string(),
            };
            let key = kv.key.slice(..truncated(&kv.key).len());
            listing.unreadable.push(QuotaUnreadableRule { key, reason });
        }
        listing.rules = combine(parts).into_iter().map(Listed::uncounted).collect();
        listing
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.unreadable.is_empty()
    }

    /// Returns this rule, if it is listed with the same limits and mode.
    pub fn find(&self, rule: &Rule) -> Option<&Listed> {
        self.rules.iter().find(|listed| listed.rule == *rule)
    }

    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for listed in &self.rules {
            lines.push(format!("{}: {}", subject(&listed.rule), limits(&listed.rule)));
            lines.push(format!("  current use: {}", listed.usage()));
            let child = |child: &QuotaChild| {
                format!("  {}: {}, {}", quote(&child.prefix), keys(child.keys), size(child.bytes))
            };
            lines.extend(listed.children().iter().map(child));
        }
        lines.extend(
            self.unreadable.iter().map(|rule| format!("{}: unreadable, ignored", quote(prefix_of(rule)))),
        );
        lines
    }

    /// A rule for each child has one row for the whole prefix, and one row with the limits for each listed child.
    pub fn table(&self) -> String {
        let mut rows = Vec::new();
        for listed @ Listed { rule, counts } in &self.rules {
            let max_keys = rule.max_keys.map(|count| count.to_string()).unwrap_or_default();
            let max_bytes = rule.max_bytes.map(size).unwrap_or_default();
            let each = |limit: &str| match rule.each_child && !limit.is_empty() {
                true => format!("{limit} each"),
                false => limit.to_owned(),
            };
            let bound = if listed.is_counting() { ">= " } else { "" };
            let cell =
                |text: &dyn Fn(&QuotaRule) -> String| counts.as_ref().map_or("unknown".to_owned(), text);
            rows.push(vec![
                quote(&rule.prefix),
                rule.mode.name().to_owned(),
                cell(&|counts| format!("{bound}{}", counts.keys)),
                each(&max_keys),
                cell(&|counts| format!("{bound}{}", size(counts.bytes))),
                each(&max_bytes),
                cell(&|counts| counts.refused.to_string()),
                cell(&|counts| counts.warned.to_string()),
                each(&rule.write_rate.map(rate).unwrap_or_default()),
            ]);
            for QuotaChild { prefix, keys, bytes } in listed.children() {
                let (keys, bytes) = (format!("{bound}{keys}"), format!("{bound}{}", size(*bytes)));
                rows.push(vec![
                    quote(prefix),
                    "(child)".to_owned(),
                    keys,
                    max_keys.clone(),
                    bytes,
                    max_bytes.clone(),
                ]);
            }
        }
        rows.extend(self.unreadable.iter().map(|rule| vec![quote(prefix_of(rule)), "unreadable".to_owned()]));
        rows.iter_mut().for_each(|row| row.resize(HEADING.len(), String::new()));
        cli::print::table(&HEADING, &rows)
    }

    pub fn json(&self) -> Value {
        let unreadable = |rule: &QuotaUnreadableRule| named(prefix_of(rule), json!({"reason": rule.reason}));
        json!({
            "rules": self.rules.iter().map(Listed::json).collect::<Value>(),
            "unreadable": self.unreadable.iter().map(unreadable).collect::<Value>(),
            "excessRules": self.excess,
        })
    }

    /// Returns a warning for each rule that is exceeded or ignored.
    pub fn warnings(&self) -> Vec<String> {
        let unreadable = self.unreadable.iter().map(|rule| {
            let reason: String =
                rule.reason.chars().filter(|character| gotext::is_printable(*character)).collect();
            let (prefix, command) = (quote(prefix_of(rule)), delete_command(&rule.key));
            format!("the rule for {prefix} is ignored: {reason}. Set it again, or delete it with: {command}")
        });
        let excess = (self.excess > 0).then(|| {
            format!(
                "members read only the first {MAX_RULES} rules, and ignore {} more: delete some rules",
                self.excess
            )
        });
        self.rules.iter().filter_map(Listed::warning).chain(unreadable).chain(excess).collect()
    }
}

fn prefix_of(rule: &QuotaUnreadableRule) -> &[u8] {
    rule.key.strip_prefix(RULE_PREFIX).unwrap_or(&rule.key)
}

/// Adds a prefix to a JSON object, in base64 and as the text of the metrics' label.
fn named(prefix: &[u8], mut object: Value) -> Value {
    object["prefix"] = BASE64_STANDARD.encode(prefix).into();
    object["label"] = label(prefix).into();
    object
}

impl Listed {
    pub fn uncounted(rule: Rule) -> Self {
        Self { rule, counts: None }
    }

    fn is_counting(&self) -> bool {
        self.counts.as_ref().is_some_and(|counts| counts.counting)
    }

    pub fn has_no_keys(&self) -> bool {
        self.counts.as_ref().is_some_and(|counts| counts.keys == 0 && !counts.counting)
    }

    fn children(&self) -> &[QuotaChild] {
        self.counts.as_ref().map_or(&[], |counts| &counts.children)
    }

    /// Returns the use of the whole prefix, such as `3 keys, 1.2 kB; refused writes: 5`.
    pub fn usage(&self) -> String {
        let Some(counts) = &self.counts else { return "unknown".to_owned() };
        let mut text = format!("{}, {}", keys(counts.keys), size(counts.bytes));
        if self.rule.each_child {
            text += " in all children";
        }
        if counts.counting {
            text += " so far (still counting)";
        }
        for (count, what) in [(counts.refused, "refused writes"), (counts.warned, "writes over the limit")] {
            if count > 0 {
                text += &format!("; {what}: {count}");
            }
        }
        text
    }

    /// Returns the prefixes that have no space for another key: the rule's own, or those of its listed children.
    fn full(&self) -> Vec<&[u8]> {
        let is_full = |keys: u64, bytes: u64| {
            self.rule.max_keys.is_some_and(|max| keys >= max)
                || self.rule.max_bytes.is_some_and(|max| bytes >= max)
        };
        match &self.counts {
            Some(counts) if !self.rule.each_child && is_full(counts.keys, counts.bytes) => {
                vec![&self.rule.prefix]
            }
            _ => {
                let full = self.children().iter().filter(|child| is_full(child.keys, child.bytes));
                full.map(|child| &child.prefix[..]).collect()
            }
        }
    }

    /// Returns a warning if the prefix or a child has reached a limit.
    pub fn warning(&self) -> Option<String> {
        let full: Vec<_> = self.full().into_iter().map(quote).collect();
        let effect = match self.rule.mode {
            Mode::Enforce => "New keys are refused there. Existing keys are kept",
            Mode::Warn => "New keys are accepted, because the rule's mode is warn",
        };
        (!full.is_empty()).then(|| format!("already at or over the limit: {}. {effect}", full.join(", ")))
    }

    /// An absent limit is null, and so is `use` if no member counts.
    pub fn json(&self) -> Value {
        let Rule { prefix, max_keys, max_bytes, write_rate, each_child, mode } = &self.rule;
        let child =
            |child: &QuotaChild| named(&child.prefix, json!({"keys": child.keys, "bytes": child.bytes}));
        let usage = self.counts.as_ref().map(|counts| {
            json!({
                "keys": counts.keys,
                "bytes": counts.bytes,
                "counting": counts.counting,
                "refused": counts.refused,
                "warned": counts.warned,
                "children": counts.children.iter().map(child).collect::<Value>(),
            })
        });
        let fields = json!({
            "maxKeys": max_keys,
            "maxBytes": max_bytes,
            "writeRate": write_rate,
            "eachChild": each_child,
            "mode": mode.name(),
            "use": usage,
        });
        named(prefix, fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(refused: u64) -> QuotaListResponse {
        let child =
            |prefix: &'static str, keys| QuotaChild { prefix: prefix.into(), keys, bytes: keys * 100 };
        let plain = QuotaRule {
            prefix: "/a/".into(),
            max_bytes: Some(5000),
            keys: 1,
            bytes: 40,
            ..Default::default()
        };
        let tenants = QuotaRule {
            prefix: "/t/".into(),
            max_keys: Some(2),
            each_child: true,
            keys: 4,
            bytes: 400,
            children: vec![child("/t/\x1b[2J/", 3), child("/t/b/", 1)],
            refused,
            ..Default::default()
        };
        let unreadable = QuotaUnreadableRule { key: "__retcd/quota/x y".into(), reason: "bad".to_owned() };
        QuotaListResponse { rules: vec![plain, tenants], unreadable: vec![unreadable], ..Default::default() }
    }

    #[test]
    fn text_adds_up_refusals_and_escapes_names() {
        let listing = Listing::from_members(&[&response(2), &response(5)]).unwrap();
        assert_eq!(
            listing.lines(),
            [
                r#""/a/": at most 5.0 kB, mode enforce"#,
                "  current use: 1 key, 40 B",
                r#"each child of "/t/": at most 2 keys, mode enforce"#,
                "  current use: 4 keys, 400 B in all children; refused writes: 7",
                r#"  "/t/\x1b[2J/": 3 keys, 300 B"#,
                r#"  "/t/b/": 1 key, 100 B"#,
                r#""x y": unreadable, ignored"#,
            ]
        );
        assert_eq!(
            listing.warnings(),
            [
                r#"already at or over the limit: "/t/\x1b[2J/". New keys are refused there. Existing keys are kept"#,
                r#"the rule for "x y" is ignored: bad. Set it again, or delete it with: etcdctl quota delete 'x y'"#,
            ]
        );
        let table = listing.table();
        assert!(
            table.contains("2 each") && table.contains("unreadable") && !table.contains('\x1b'),
            "{table}"
        );
    }

    #[test]
    fn json_keeps_its_keys() {
        let shown = Listing::from_members(&[&response(2)]).unwrap().json();
        let usage =
            json!({"keys": 1, "bytes": 40, "counting": false, "refused": 0, "warned": 0, "children": []});
        assert_eq!(
            shown["rules"][0],
            json!({"prefix": "L2Ev", "label": "/a/", "maxKeys": null, "maxBytes": 5000, "writeRate": null, "eachChild": false, "mode": "enforce", "use": usage})
        );
        assert_eq!(
            shown["rules"][1]["use"]["children"][1],
            json!({"prefix": "L3QvYi8=", "label": "/t/b/", "keys": 1, "bytes": 100})
        );
        assert_eq!(shown["unreadable"], json!([{"prefix": "eCB5", "label": "x y", "reason": "bad"}]));
        assert_eq!(shown["excessRules"], 0);
    }
}
