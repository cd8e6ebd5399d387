//! Applies the rules of `spec.quotas`, and derives the condition `QuotasEnforced`.
//!
//! Rules are keys in the cluster, which users can also write with etcdctl. `status.quotas` lists the prefixes whose
//! rules the operator manages, and it changes or deletes no other rule. A prefix is added to that list before its rule
//! is written and removed after its rule is deleted, so a crash never leaves a rule without an owner. A declared rule
//! that already exists unchanged is adopted, because a re-created EtcdCluster has no status.
//!
//! The stored rules are read in every reconcile, so a rule that a restore or a user removed comes back. A failure is
//! reported only in the condition and in an event. It affects neither `Degraded` nor any other step.

use std::collections::{BTreeMap, BTreeSet};

use cli::size::Size;
use cli::text::{quote, shell_word};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request as Op;
use client::proto::mvccpb::KeyValue;
use client::proto::retcdpb::{QuotaListRequest, QuotaListResponse};
use client::{Client, Code, Condition, Error, Txn};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use prefix_quota::{Entry, MAX_RULES, Mode, RULE_PREFIX, RULE_RANGE_END, Rule, combine, keys_of};
use serde_json::json;

use super::context::Operator;
use super::log;
use super::members::Link;
use crate::api::{EtcdCluster, Quota, QuotaMode};
use crate::plan::report::{Finding, Problem};

const KIND: &str = "QuotasEnforced";
const ENFORCED: &str = "Enforced";
const PENDING: &str = "Pending";
const FAILED: &str = "QuotaRuleFailed";
const CONFLICT: &str = "QuotaRuleConflict";
const IGNORED: &str = "QuotaRulesIgnored";

/// The writes that make the stored rules match the declared ones.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    /// The prefixes whose rules are to be deleted.
    deletes: Vec<String>,
    /// The rules to write, each with the current modification revisions of its two keys.
    puts: Vec<(Rule, [i64; 2])>,
    /// The prefixes that the operator manages afterwards.
    managed: BTreeSet<String>,
    /// The declared rules that cannot be written.
    problems: Vec<Problem>,
}

/// Applies the declared rules and returns the condition. Changes no rule if `spec.quotas` is absent.
pub async fn settle(operator: &Operator, cluster: &EtcdCluster, link: &Link) -> Option<Finding> {
    let Some(declared) = &cluster.spec.quotas else {
        release(operator, cluster).await;
        return None;
    };
    // Wait until the status has the cluster ID. That write would conflict with the one in `record`.
    cluster.status.as_ref()?.cluster_id.as_ref()?;
    let mut result = apply(operator, cluster, declared, &link.client()).await;
    if result.is_ok() && !declared.is_empty() {
        let answers = link.ask_all(QuotaListRequest { max_children: 1, serializable: true }).await;
        result = enforcement(declared, &answers);
    }
    let finding = match result {
        Ok(()) => finding(ENFORCED, "The members enforce the rules of spec.quotas".to_owned()),
        Err(Problem { reason, message }) => finding(reason, message),
    };
    let is_new = last(cluster).is_none_or(|last| last.message != finding.message);
    if is_new && ![ENFORCED, PENDING].contains(&finding.reason) {
        operator.publish_event(cluster, true, finding.reason, &finding.message).await;
    }
    Some(finding)
}

/// Returns the condition as it was last written, for a reconcile that has not applied the rules. It is `Pending` if
/// the spec has changed since.
pub fn last(cluster: &EtcdCluster) -> Option<Finding> {
    cluster.spec.quotas.as_ref()?;
    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    let old =
        conditions.find(|old| old.type_ == KIND && old.observed_generation == cluster.metadata.generation);
    let known = old.and_then(|old| {
        let reason = [ENFORCED, PENDING, FAILED, CONFLICT, IGNORED]
            .into_iter()
            .find(|reason| *reason == old.reason)?;
        Some(finding(reason, old.message.clone()))
    });
    let waiting = "The rules of spec.quotas are applied when the cluster serves and is not paused";
    known.or_else(|| Some(finding(PENDING, waiting.to_owned())))
}

/// Stops managing all rules. Otherwise a later `spec.quotas` would delete rules that users have since set with etcdctl.
async fn release(operator: &Operator, cluster: &EtcdCluster) {
    if cluster.status.as_ref().is_some_and(|status| !status.quotas.is_empty())
        && let Err(Problem { reason: FAILED, message }) = record(operator, cluster, &BTreeSet::new()).await
    {
        log::warn(&log::name(cluster), &message);
    }
}

fn finding(reason: &'static str, message: String) -> Finding {
    Finding { kind: KIND, holds: reason == ENFORCED, reason, message }
}

async fn apply(
    operator: &Operator,
    cluster: &EtcdCluster,
    declared: &[Quota],
    client: &Client,
) -> Result<(), Problem> {
    let all = pb::RangeRequest { range_end: RULE_RANGE_END.into(), ..client::Op::get(RULE_PREFIX) };
    let stored = client.call(all).await.map_err(failed)?.kvs;
    let before: BTreeSet<String> = cluster.status.iter().flat_map(|status| status.quotas.clone()).collect();
    let Changes { deletes, puts, managed, problems } = changes(declared, &before, &stored);
    // Delete first, because deleting works during a NOSPACE alarm and writing does not.
    for prefix in &deletes {
        let keys = keys_of(prefix.as_bytes());
        for kv in stored.iter().filter(|kv| keys.iter().any(|key| kv.key == key[..])) {
            client.kv().delete(&kv.key).await.map_err(failed)?;
        }
        let text = format!("the quota rule for {} was deleted", quote(prefix));
        operator.publish_event(cluster, false, "QuotaRule", &text).await;
    }
    if managed != before {
        record(operator, cluster, &managed).await?;
    }
    for (rule, revisions) in &puts {
        let mut txn = Txn::new();
        for (Entry { key, value }, revision) in rule.entries().into_iter().zip(revisions) {
            txn = txn.when(Condition::mod_revision(&key, CompareResult::Equal, *revision));
            txn = txn.and_then(match value {
                Some(value) => Op::RequestPut(client::Op::put(key, value)),
                None => Op::RequestDeleteRange(client::Op::delete(key)),
            });
        }

        let name = quote(&rule.prefix);
        if !client.kv().txn(txn).await.map_err(failed)?.succeeded {
            return Err(Problem {
                reason: PENDING,
                message: format!("Another client changed the rule for {name}"),
            });
        }
        let text = format!("the quota rule for {name} was set to match spec.quotas");
        operator.publish_event(cluster, false, "QuotaRule", &text).await;
    }
    match &problems[..] {
        [] => Ok(()),
        [only] => Err(only.clone()),
        [first, ..] => {
            let message = format!("{} rules are not applied. {}", problems.len(), first.message);
            Err(Problem { reason: first.reason, message })
        }
    }
}

fn changes(declared: &[Quota], before: &BTreeSet<String>, stored: &[KeyValue]) -> Changes {
    let stored: BTreeMap<&[u8], &KeyValue> = stored.iter().map(|kv| (&kv.key[..], kv)).collect();
    let find = |prefix: &str| keys_of(prefix.as_bytes()).map(|key| stored.get(&key[..]).copied());
    let count_keys = |prefix: &str| find(prefix).into_iter().flatten().count();
    let is_declared = |prefix: &String| declared.iter().any(|quota| quota.prefix == *prefix);
    let mut changes = Changes {
        deletes: before
            .iter()
            .filter(|prefix| !is_declared(prefix) && count_keys(prefix) > 0)
            .cloned()
            .collect(),
        managed: before.iter().filter(|prefix| is_declared(prefix)).cloned().collect(),
        ..Changes::default()
    };
    let mut count = stored.len() - changes.deletes.iter().map(|prefix| count_keys(prefix)).sum::<usize>();
    for quota in declared {
        let name = quote(&quota.prefix);
        let mut refuse = |reason, message| changes.problems.push(Problem { reason, message });
        let rule = match rule(quota) {
            Ok(rule) => rule,
            Err(reason) => {
                refuse(
                    FAILED,
                    format!("The rule for {name} is invalid: {reason}. Next: correct spec.quotas"),
                );
                continue;
            }
        };

        let found = find(&quota.prefix);
        if !is_stored(&rule, found) {
            let old_keys = count_keys(&quota.prefix);
            if old_keys > 0 && !before.contains(&quota.prefix) {
                let text = format!(
                    "A different rule for {name} exists, which the operator did not create. Next: run `etcdctl quota \
                     delete -- {}`, or remove the prefix from spec.quotas",
                    shell_word(&quota.prefix)
                );
                refuse(CONFLICT, text);
                continue;
            }

            let new_keys = rule.entries().iter().filter(|entry| entry.value.is_some()).count();
            let new_count = count - old_keys + new_keys;
            if new_count > count.max(MAX_RULES) {
                refuse(
                    FAILED,
                    format!("The rule for {name} would exceed {MAX_RULES} rules. Next: delete a rule"),
                );
                continue;
            }
            count = new_count;
            changes.puts.push((rule, found.map(|kv| kv.map_or(0, |kv| kv.mod_revision))));
        }
        changes.managed.insert(quota.prefix.clone());
    }
    changes
}

/// Returns whether members read all of the keys that were found, and get this rule from them.
fn is_stored(rule: &Rule, found: [Option<&KeyValue>; 2]) -> bool {
    let read = |kv: &KeyValue| Rule::decode(&kv.key, &kv.value).ok().filter(|_| kv.lease == 0);
    let parts: Option<Vec<Rule>> = found.into_iter().flatten().map(read).collect();
    parts.is_some_and(|parts| combine(parts).first() == Some(rule))
}

/// Converts a declared rule. The CRD's validation normally prevents every error.
fn rule(quota: &Quota) -> Result<Rule, String> {
    let rule = Rule {
        prefix: quota.prefix.clone().into_bytes(),
        max_keys: quota.max_keys.map(u64::try_from).transpose().map_err(|_| "maxKeys is negative")?,
        max_bytes: quota.max_bytes.as_deref().map(bytes).transpose()?,
        write_rate: quota.write_rate.as_deref().map(bytes).transpose()?,
        each_child: quota.each_child,
        mode: match quota.mode {
            QuotaMode::Enforce => Mode::Enforce,
            QuotaMode::Warn => Mode::Warn,
        },
    };
    rule.validate().map_err(|error| error.to_string())?;
    Ok(rule)
}

fn bytes(text: &str) -> Result<u64, String> {
    match Size::parse(text)? {
        Size::Bytes(bytes) => Ok(bytes),
        Size::Share { .. } => Err(format!("{} must be a size, not a share", quote(text))),
    }
}

async fn record(
    operator: &Operator,
    cluster: &EtcdCluster,
    managed: &BTreeSet<String>,
) -> Result<(), Problem> {
    let clusters: Api<EtcdCluster> =
        Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default());
    // The cluster may come from an outdated cache. The precondition keeps this write from dropping a newer prefix.
    let metadata = json!({"resourceVersion": cluster.resource_version()});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"quotas": managed}}));
    match clusters.patch_status(&cluster.name_any(), &PatchParams::default(), &patch).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 409 => {
            Err(Problem { reason: PENDING, message: "The rules of spec.quotas are being applied".to_owned() })
        }
        Err(error) => {
            let message =
                format!("Cannot record the managed rules in the status: {}", super::explain(&error));
            Err(Problem { reason: FAILED, message })
        }
    }
}

/// Checks the members' answers to a request that only members with prefix quotas know. A member that is down takes no
/// writes, and `Degraded` reports it.
fn enforcement(declared: &[Quota], answers: &[Result<QuotaListResponse, Error>]) -> Result<(), Problem> {
    let errors = answers.iter().filter_map(|answer| answer.as_ref().err());
    let has_rates = declared.iter().any(|quota| quota.write_rate.is_some());
    let ignores = |answer: &&Result<QuotaListResponse, Error>| match answer {
        Ok(answer) => has_rates && !answer.limits_write_rates,
        Err(error) => error.code() == Some(Code::Unimplemented),
    };
    let ignoring = answers.iter().filter(ignores).count();
    if ignoring > 0 {
        let message = format!(
            "The rules are stored, but {ignoring} of {} members run etcd or an older retcd release, and do not apply all \
             limits to the writes that they receive. Next: wait for a running upgrade, or correct spec.image",
            answers.len()
        );
        return Err(Problem { reason: IGNORED, message });
    }
    if errors.count() == answers.len() {
        return Err(Problem {
            reason: PENDING,
            message: "The rules are stored, but no member confirms them".to_owned(),
        });
    }
    match answers.iter().flatten().map(|answer| answer.excess_rules).max() {
        Some(excess @ 1..) => {
            let message = format!(
                "Members read only {MAX_RULES} rules, and ignore {excess} more. Next: delete some rules"
            );
            Err(Problem { reason: IGNORED, message })
        }
        _ => Ok(()),
    }
}

fn failed(error: Error) -> Problem {
    let message = match error.is_server("mvcc: database space exceeded") {
        true => "The NOSPACE alarm blocks storing the rules. Next: raise quota-backend-bytes in spec.flags, or delete keys \
                 and compact the history"
            .to_owned(),
        false => format!("Cannot apply the quota rules: {error}"),
    };
    Problem { reason: FAILED, message }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use client::Options;
    use prost::Message as _;
    use serde_json::Value;

    use super::super::fake_member::{FakeMember, REFUSED};
    use super::super::tests::{condition, reconcile_once, server, settings};
    use super::*;

    fn declared(prefix: &str, max_keys: i64) -> Quota {
        serde_json::from_value(json!({"prefix": prefix, "maxKeys": max_keys})).expect("a quota")
    }

    fn stored(prefix: &str, max_keys: i64) -> KeyValue {
        let rule = rule(&declared(prefix, max_keys)).expect("a rule");
        KeyValue {
            key: rule.key().into(),
            value: rule.value().into(),
            mod_revision: 7,
            ..KeyValue::default()
        }
    }

    fn prefixes(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn only_managed_rules_are_changed_or_deleted() {
        let spec = ["/new/", "/changed/", "/adopted/", "/conflict/"].map(|prefix| declared(prefix, 5));
        let before = prefixes(&["/changed/", "/removed/", "/gone/"]);
        let keys =
            [("/changed/", 1), ("/adopted/", 5), ("/conflict/", 1), ("/removed/", 1), ("/by hand/", 1)];
        let found = changes(&spec, &before, &keys.map(|(prefix, max)| stored(prefix, max)));
        assert_eq!(found.deletes, ["/removed/"]);
        let puts: Vec<_> =
            found.puts.iter().map(|(rule, revision)| (&rule.prefix[..], revision[0])).collect();
        assert_eq!(puts, [(&b"/new/"[..], 0), (&b"/changed/"[..], 7)]);
        assert_eq!(found.managed, prefixes(&["/new/", "/changed/", "/adopted/"]));
        let [Problem { reason: CONFLICT, message }] = &found.problems[..] else { panic!("{found:?}") };
        assert!(message.contains("etcdctl quota delete -- /conflict/"), "{message}");
    }

    #[test]
    fn a_write_rate_is_added_kept_and_removed_with_its_rule() {
        let without = [declared("/a/", 1)];
        let with = [Quota { write_rate: Some("100Ki".to_owned()), ..declared("/a/", 1) }];
        let [_, Entry { key, value }] = rule(&with[0]).expect("a rule").entries();
        let value = value.expect("a rate").into();
        let both =
            [stored("/a/", 1), KeyValue { key: key.into(), value, mod_revision: 9, ..KeyValue::default() }];
        let managed = prefixes(&["/a/"]);
        let guards =
            |found: Changes| found.puts.into_iter().map(|(_, revisions)| revisions).collect::<Vec<_>>();

        assert_eq!(guards(changes(&with, &managed, &both[..1])), [[7, 0]]);
        assert!(guards(changes(&with, &managed, &both)).is_empty());
        assert_eq!(guards(changes(&without, &managed, &both)), [[7, 9]]);
        assert_eq!(changes(&[], &managed, &both[1..]).deletes, ["/a/"]);

        let reason = |limits_write_rates| {
            let answer = Ok(QuotaListResponse { limits_write_rates, ..Default::default() });
            enforcement(&with, &[answer]).err().map(|problem| problem.reason)
        };
        assert_eq!((reason(true), reason(false)), (None, Some(IGNORED)));
    }

    #[test]
    fn an_invalid_entry_keeps_its_stored_rule_and_blocks_no_other() {
        let found =
            changes(&[declared("/a/", -1), declared("/b/", 1)], &prefixes(&["/a/"]), &[stored("/a/", 1)]);
        assert_eq!((found.deletes.len(), found.puts.len(), found.problems.len()), (0, 1, 1));
        assert_eq!(found.managed, prefixes(&["/a/", "/b/"]));
    }

    #[test]
    fn no_rule_is_added_beyond_what_members_read() {
        let full: Vec<_> = (0..MAX_RULES).map(|number| stored(&number.to_string(), 1)).collect();
        let found = changes(&[declared("/a/", 1)], &BTreeSet::new(), &full);
        assert_eq!((found.puts.len(), found.problems.len()), (0, 1));
    }

    #[test]
    fn all_fields_reach_the_rule() {
        let quota = json!({"prefix": "/t/", "maxBytes": "1.5Mi", "writeRate": "2k", "eachChild": true, "mode": "warn"});
        let expected = Rule {
            prefix: b"/t/".to_vec(),
            max_keys: None,
            max_bytes: Some(3 << 19),
            write_rate: Some(2000),
            each_child: true,
            mode: Mode::Warn,
        };
        assert_eq!(rule(&serde_json::from_value(quota).expect("a quota")), Ok(expected));
    }

    #[test]
    fn a_member_without_the_rpc_is_reported_and_one_that_is_down_is_not() {
        let reason = |answers: &[_]| enforcement(&[], answers).err().map(|problem| problem.reason);
        let (good, down) = (Ok(QuotaListResponse::default()), Err(Error::DeadlineExceeded));
        let etcd = Err(Error::Rpc { code: Code::Unimplemented, message: String::new() });
        assert_eq!(reason(&[good.clone(), down.clone()]), None);
        assert_eq!(reason(&[good, etcd]), Some(IGNORED));
        assert_eq!(reason(&[down]), Some(PENDING));
    }

    #[tokio::test]
    async fn during_an_alarm_rules_are_deleted_and_ownership_is_recorded() {
        let member = FakeMember::new(|method, _| match method {
            "Range" => {
                Ok(pb::RangeResponse { kvs: vec![stored("/old/", 1)], ..Default::default() }.encode_to_vec())
            }
            "Txn" => Err((REFUSED, "etcdserver: mvcc: database space exceeded")),
            _ => Ok(Vec::new()),
        })
        .await;
        let client = Client::connect(Options::new([&member.url])).await.expect("a client");
        let server = server(json!({}));
        let operator = Operator::new(server.client(), settings(), Arc::default());
        let mut object: Value = server.all("etcdclusters")["demo"].clone();
        object["status"] = json!({"quotas": ["/old/"]});
        let cluster: EtcdCluster = serde_json::from_value(object).expect("a cluster");
        let problem =
            apply(&operator, &cluster, &[declared("/new/", 1)], &client).await.expect_err("the put fails");
        assert!(problem.message.contains("NOSPACE"), "{problem:?}");
        assert_eq!(member.calls(), ["Range", "DeleteRange", "Txn"]);
        assert_eq!(member.last::<pb::DeleteRangeRequest>("DeleteRange").key, "__retcd/quota//old/");
        assert_eq!(server.all("etcdclusters")["demo"]["status"]["quotas"], json!(["/new/"]));
    }

    #[tokio::test]
    async fn without_the_field_no_rule_stays_managed() {
        let server = server(json!({}));
        let operator = Operator::new(server.client(), settings(), Arc::default());
        let mut object: Value = server.all("etcdclusters")["demo"].clone();
        object["status"] = json!({"quotas": ["/old/"]});
        release(&operator, &serde_json::from_value(object).expect("a cluster")).await;
        assert_eq!(server.all("etcdclusters")["demo"]["status"]["quotas"], json!([]));
    }

    #[tokio::test]
    async fn the_field_adds_a_condition_and_does_not_change_the_pods() {
        let (with, without) =
            (server(json!({"quotas": [{"prefix": "/a/", "maxKeys": 1}]})), server(json!({})));
        assert!(reconcile_once(&with).await && reconcile_once(&without).await);
        assert_eq!((condition(&with, KIND).0.as_str(), condition(&without, KIND).0.as_str()), (PENDING, ""));
        assert_eq!(with.all("pods")["demo-1"]["spec"], without.all("pods")["demo-1"]["spec"]);
    }

    #[test]
    fn the_condition_is_pending_again_after_the_spec_changes() {
        let reason = |generation: i64| {
            let mut cluster =
                EtcdCluster::new("demo", serde_json::from_value(json!({"quotas": []})).expect("a spec"));
            let conditions = super::super::status::dated(&[], &[finding(ENFORCED, String::new())], Some(1));
            cluster.status = Some(crate::api::EtcdClusterStatus { conditions, ..Default::default() });
            cluster.metadata.generation = Some(generation);
            last(&cluster).map(|finding| finding.reason)
        };
        assert_eq!((reason(1), reason(2)), (Some(ENFORCED), Some(PENDING)));
    }
}
