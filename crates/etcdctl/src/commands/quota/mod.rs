//! `quota set`, `quota list` and `quota delete`: the rules that limit the keys, bytes and write rate under a prefix.
//!
//! A rule is one or two ordinary keys (see the crate `prefix-quota`), so any server stores it, but only retcd members
//! enforce it. `set` and `list` therefore ask every member whether it enforces rules ([`members`]), and warn about each
//! one that does not. `set` fails unless a member confirms the rule. [`rules`] holds the listing and its output formats.

mod members;
mod rules;

use std::time::{Duration, Instant};

use cli::size::Size;
use cli::text::{printable_json, shell_word};
use cli::{FlagSpec, Flags, Kind};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::request_op::Request;
use client::proto::mvccpb::KeyValue;
use client::{Client, Code, Error, Op, Txn};
use gotext::{quote, size};
use prefix_quota::{
    Entry, MAX_RULES, Mode, RULE_PREFIX, RULE_RANGE_END, Rule, RuleError, combine, keys_of, limited_prefix,
};
use serde_json::json;

use self::members::Members;
use self::rules::{Listed, Listing, limits, subject};
use crate::advice;
use crate::failure::{BAD_FEATURE, ERROR, Failure};
use crate::print::{Format, say};
use crate::session::{Session, Settings};

pub const SET_FLAGS: &[FlagSpec] = &[
    crate::whole_cluster::FLAG,
    FlagSpec::new("max-keys", Kind::Text, "maximum number of keys; 0 allows none (default: no limit)"),
    FlagSpec::new(
        "max-bytes",
        Kind::Text,
        "maximum size of the current keys and values, such as 500MB, 8GiB, or 20% of the database quota; 0 allows none (default: no limit)",
    ),
    FlagSpec::new(
        "write-rate",
        Kind::Text,
        "maximum size written per second through each member, such as 100KiB; at least 1kB (default: no limit)",
    ),
    FlagSpec::new(
        "each-child",
        Kind::Bool,
        "apply the limits to each child of the prefix separately, such as /tenants/a/ under /tenants/",
    ),
    FlagSpec::new(
        "mode",
        Kind::Text,
        "enforce refuses writes over the limit; warn only logs and counts them",
    )
    .default("enforce")
    .choices(&["enforce", "warn"]),
    FlagSpec::new("wait", Kind::Bool, "during a NOSPACE alarm, keep trying until the rule is stored"),
];

/// The interval between attempts to store a rule during a NOSPACE alarm, and between checks whether a member has
/// counted the keys. It is short, because the client that filled the database competes for the space that is freed.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const NO_SPACE: &str = "the rule was not stored, because the NOSPACE alarm blocks all writes. Run this command again with --wait, \
    and meanwhile raise --quota-backend-bytes, or delete keys and compact the history. `etcdctl doctor` prints the steps";

pub async fn set(session: &mut Session) -> Result<(), Failure> {
    let (mut rule, max_bytes) = requested(session.flags(), &session.invocation.args[0])?;
    let waits = session.flags().bool("wait");
    let (settings, client) = session.open().await?;
    let format = format(&settings)?;
    if let Some(share @ Size::Share { .. }) = max_bytes {
        let quota = members::database_quota(&settings, &client).await?;
        rule.max_bytes = Some(share.of(quota));
        advice::say(&format!(
            "The database quota is {}, so the limit is {}. The limit does not follow later changes of the quota.",
            size(quota),
            size(share.of(quota))
        ));
    }
    let previous = stored(&settings.limited(&client), &rule.prefix).await?;
    refuse_excess(&settings, &client, &rule, previous.len()).await?;
    warn_of_likely_mistakes(&settings, &client, &rule).await;
    store(&settings, &client, &rule, waits).await?;
    let previous = rule_in(&previous).filter(|old| *old != rule);
    if format != Format::Json {
        say(format!("Stored the rule for {}: {}", subject(&rule), limits(&rule)));
        if let Some(old) = previous {
            say(format!("It replaces the rule for {}: {}", subject(&old), limits(&old)));
        }
    }
    let members = counted(&settings, &client, &rule).await.map_err(|failure| {
        let reason = failure.text.unwrap_or_default();
        Failure::new(
            ERROR,
            format!("the rule is stored, but checking whether members enforce it failed: {reason}"),
        )
    })?;
    let listing = members.listing();
    let listed = listing.as_ref().and_then(|listing| listing.find(&rule));
    match (format, listed) {
        (Format::Json, _) => {
            let shown = listed.map_or_else(|| Listed::uncounted(rule.clone()).json(), Listed::json);
            say(printable_json(json!({"rule": shown, "members": members.json()}).to_string()));
        }
        (_, Some(listed)) => say(format!("Current use: {}", listed.usage())),
        (_, None) => {}
    }
    if members.all_ignore() {
        return Err(Failure::new(
            ERROR,
            "the rule is stored, but has no effect: every voting member runs etcd or a retcd release without prefix quotas",
        ));
    }
    listed.and_then(Listed::warning).into_iter().chain(members.warnings()).for_each(warn);
    let doubt = match (&listing, listed) {
        (_, Some(listed)) => {
            if listed.has_no_keys() {
                advice::say(
                    "No key starts with this prefix yet. A prefix is matched exactly, and has no wildcards.",
                );
            }
            return Ok(());
        }
        (Some(_), None) if rule.write_rate.is_some() && !members.any_limits_rates() => {
            "the rule is stored, but no member confirmed that it limits the write rate: upgrade the members, and run \
             `etcdctl quota list`"
                .to_owned()
        }
        (Some(_), None) => format!(
            "the rule was stored, but is not in effect: another client has changed it, or there are more than {MAX_RULES} \
             rules. See `etcdctl quota list`"
        ),
        (None, None) => {
            "the rule is stored, but no member confirmed that it enforces rules: pass the client URL of a \
             retcd member in --endpoints, and run `etcdctl quota list`"
                .to_owned()
        }
    };
    Err(Failure::new(ERROR, doubt))
}

pub async fn list(session: &mut Session) -> Result<(), Failure> {
    let (settings, client) = session.open().await?;
    let format = format(&settings)?;
    let members = Members::ask(&settings, &client).await?;
    settings.name_unasked(&members.unasked());
    let listing = match members.listing() {
        Some(listing) => listing,
        None => Listing::from_keys(&settings.limited(&client).call(all_rules()).await?.kvs),
    };
    match format {
        Format::Json => {
            let mut shown = listing.json();
            shown["members"] = members.json();
            say(printable_json(shown.to_string()));
        }
        _ if listing.is_empty() => say("There are no quota rules."),
        Format::Table => say(listing.table().trim_end()),
        _ => say(listing.lines().join("\n")),
    }
    if !listing.is_empty() {
        listing.warnings().into_iter().chain(members.warnings()).for_each(warn);
    }
    Ok(())
}

pub async fn delete(session: &mut Session) -> Result<(), Failure> {
    let prefix = session.invocation.args[0].clone();
    let (settings, client) = session.open().await?;
    let format = format(&settings)?;

    // No transaction, because etcd 3.5 refuses every one while its database is full.
    let mut deleted_keys = 0;
    for key in keys_of(&prefix) {
        deleted_keys += settings.limited(&client).kv().delete(key).await?.deleted;
    }
    if deleted_keys == 0 {
        let text =
            format!("there is no rule for {}: `etcdctl quota list` shows the exact prefixes", quote(&prefix));
        return Err(Failure::new(ERROR, text));
    }
    say(match format {
        Format::Json => json!({"deleted": 1}).to_string(),
        _ => format!("Deleted the rule for {}", quote(&prefix)),
    });
    Ok(())
}

/// Returns the number of rules that a deletion would remove as a side effect, because its range includes the reserved
/// prefix. Returns 0 if the user may not read the rules.
pub async fn rules_within(client: &Client, deletion: &pb::DeleteRangeRequest) -> Result<i64, Error> {
    let end = &deletion.range_end[..];
    if &deletion.key[..] >= RULE_PREFIX || (end != b"\0" && end < RULE_RANGE_END) {
        return Ok(0);
    }
    match client.call(pb::RangeRequest { count_only: true, ..all_rules() }).await {
        Err(error @ Error::DeadlineExceeded) => Err(error),
        found => Ok(found.map_or(0, |found| found.count)),
    }
}

/// Builds the rule from the command line. A share of the database quota is returned for the caller to resolve.
fn requested(flags: &Flags, prefix: &[u8]) -> Result<(Rule, Option<Size>), Failure> {
    let given = |name: &str| flags.is_given(name).then(|| flags.text(name));
    // Parse in decimal. An integer flag would read `010` as octal.
    let max_keys = given("max-keys").map(|text| {
        let refusal =
            format!("--max-keys {} is not a number of keys: write digits only, such as 50000", quote(&text));
        text.trim().parse().map_err(|_| Failure::arguments(refusal))
    });
    let max_bytes = given("max-bytes").map(|text| Size::parse(&text)).transpose();
    let max_bytes = max_bytes.map_err(|reason| Failure::arguments(format!("--max-bytes {reason}")))?;
    let write_rate = given("write-rate").map(|text| parse_rate(&text)).transpose()?;
    let mode = flags.text("mode");
    let rule = Rule {
        prefix: prefix.to_vec(),
        max_keys: max_keys.transpose()?,
        max_bytes: max_bytes.map(|size| size.of(0)),
        write_rate,
        each_child: flags.bool("each-child"),
        mode: Mode::parse(&mode).ok_or_else(|| {
            Failure::arguments(format!("--mode {} is neither enforce nor warn", quote(&mode)))
        })?,
    };
    match rule.validate() {
        Ok(()) => Ok((rule, max_bytes)),
        Err(RuleError::NoLimit) => Err(Failure::arguments("pass --max-keys, --max-bytes or --write-rate")),
        Err(error) => Err(Failure::arguments(error)),
    }
}

/// Also accepts the `/s` with which rates are printed.
fn parse_rate(text: &str) -> Result<u64, Failure> {
    match Size::parse(text.strip_suffix("/s").unwrap_or(text)) {
        Ok(Size::Bytes(bytes)) => Ok(bytes),
        Ok(Size::Share { .. }) | Err(_) => Err(Failure::arguments(format!(
            "--write-rate {} is not a size per second: write a number and a unit, such as 100KiB",
            quote(text)
        ))),
    }
}

fn format(settings: &Settings) -> Result<Format, Failure> {
    match settings.printer.format {
        Format::Fields | Format::Protobuf => Err(Failure::new(
            BAD_FEATURE,
            "quota does not support this output format: use simple, table or json",
        )),
        format => Ok(format),
    }
}

fn all_rules() -> pb::RangeRequest {
    pb::RangeRequest { range_end: RULE_RANGE_END.into(), ..Op::get(RULE_PREFIX) }
}

async fn warn_of_likely_mistakes(settings: &Settings, client: &Client, rule: &Rule) {
    if let Some(bytes @ 1..=100) = rule.max_bytes {
        warn(format!("the limit is only {bytes} bytes. For a share of the database quota, write {bytes}%"));
    }
    if rule.each_child {
        return;
    }

    let marker =
        [rule.prefix.strip_suffix(b"/").unwrap_or(&rule.prefix), b"/namespaces/kube-system"].concat();
    if rule.prefix.is_empty() {
        warn(
            "the prefix is empty, so this rule limits all keys. To undo that, run `etcdctl quota delete ''`"
                .to_owned(),
        );
    } else if settings.limited(client).kv().get(marker).await.is_ok_and(|found| found.count > 0) {
        warn("this rule limits a whole Kubernetes cluster, including its pods and leases. Limit one resource instead".to_owned());
    }
}

/// Returns the existing keys of the rule for a prefix.
async fn stored(client: &Client, prefix: &[u8]) -> Result<Vec<KeyValue>, Error> {
    let mut found = Vec::new();
    for key in keys_of(prefix) {
        found.extend(client.kv().get(key).await?.kvs);
    }
    Ok(found)
}

/// Returns the rule that members read from the result of [`stored`].
fn rule_in(stored: &[KeyValue]) -> Option<Rule> {
    let permanent = stored.iter().filter(|kv| kv.lease == 0);
    combine(permanent.filter_map(|kv| Rule::decode(&kv.key, &kv.value).ok()).collect()).pop()
}

/// Refuses a new rule key if members already read as many as they can. It could displace a rule that sorts after it.
async fn refuse_excess(
    settings: &Settings,
    client: &Client,
    rule: &Rule,
    replaced_keys: usize,
) -> Result<(), Failure> {
    let client = settings.limited(client);
    let count = client.call(pb::RangeRequest { count_only: true, ..all_rules() }).await?.count;
    let added =
        rule.entries().iter().filter(|entry| entry.value.is_some()).count().saturating_sub(replaced_keys);
    if added > 0 && count + added as i64 > MAX_RULES as i64 {
        let text = format!(
            "there are {count} rule keys, and members read at most {MAX_RULES}: delete a rule first, or cover many prefixes with --each-child"
        );
        return Err(Failure::new(ERROR, text));
    }
    Ok(())
}

/// Writes the rule, and removes the limits that it does not have.
async fn store(settings: &Settings, client: &Client, rule: &Rule, waits: bool) -> Result<(), Failure> {
    let txn = rule.entries().into_iter().fold(Txn::new(), |txn, Entry { key, value }| match value {
        Some(value) => txn.and_then(Request::RequestPut(Op::put(key, value))),
        None => txn.and_then(Request::RequestDeleteRange(Op::delete(key))),
    });
    let request = txn.build();
    let client = settings.limited(client);
    match client.call(request.clone()).await {
        Err(error) if is_no_space(&error) => {}
        answer => return Ok(answer.map(drop)?),
    }
    // The write that raises the alarm can be applied although it gets this error.
    if rule_in(&stored(&client, &rule.prefix).await?).as_ref() == Some(rule) {
        warn("the NOSPACE alarm is active. A rule frees no space: run `etcdctl doctor`".to_owned());
        return Ok(());
    }
    if !waits {
        return Err(Failure::new(ERROR, NO_SPACE));
    }
    advice::say("The NOSPACE alarm is active. Waiting until the cluster accepts writes again.");
    settings.report_connectivity(&client);
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        match client.call(request.clone()).await {
            Err(error) if is_no_space(&error) => {}
            // Members do not answer while they are restarted with a larger quota, or while etcd defragments.
            Err(error) if matches!(error.code(), Some(Code::Unavailable | Code::DeadlineExceeded)) => {}
            answer => return Ok(answer.map(drop)?),
        }
    }
}

fn is_no_space(error: &Error) -> bool {
    error.is_server("mvcc: database space exceeded")
}

/// Waits until the endpoint has counted the keys under the rule, for at most the command timeout. Then asks all members.
async fn counted(settings: &Settings, client: &Client, rule: &Rule) -> Result<Members, Failure> {
    let start = Instant::now();
    while start.elapsed() < settings.command_timeout
        && members::is_counting(&settings.limited(client), &rule.prefix).await?
    {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let members = Members::ask(settings, client).await?;
    settings.name_unasked(&members.unasked());
    Ok(members)
}

/// Returns the shell command that deletes a rule key, as a member reports it.
fn delete_command(key: &[u8]) -> String {
    let prefix = key.strip_prefix(RULE_PREFIX).unwrap_or(key);
    // Members truncate a key that is too long for a rule. All keys that start with the truncated key are unreadable.
    let is_cut = limited_prefix(key).is_some_and(|limited| limited.len() > prefix_quota::MAX_PREFIX_BYTES);
    if key.contains(&0) {
        // A command-line argument cannot hold a NUL byte, but the input of `txn` can spell one.
        let request = format!("del {}{}", if is_cut { "--prefix " } else { "" }, quote(key));
        format!(r"printf '\n%s\n\n\n' {} | etcdctl txn", shell_word(request))
    } else if is_cut {
        format!("etcdctl del --prefix {}", shell_word(key))
    } else {
        format!(
            "etcdctl quota delete {}{}",
            if prefix.starts_with(b"-") { "-- " } else { "" },
            shell_word(prefix)
        )
    }
}

fn warn(text: String) {
    advice::warn(&text);
}

#[cfg(test)]
mod tests {
    use prefix_quota::rule_key;

    use super::*;

    fn parsed(line: &[&'static str]) -> Result<Rule, String> {
        let mut flags = Flags::new(SET_FLAGS);
        let (args, _) = flags.parse(&line.iter().map(|word| (*word).into()).collect::<Vec<_>>())?;
        requested(&flags, &args[0]).map(|(rule, _)| rule).map_err(|failure| failure.text.unwrap_or_default())
    }

    #[test]
    fn an_absent_limit_differs_from_zero() {
        let rule = Rule { prefix: b"/a/".to_vec(), ..Rule::default() };
        assert_eq!(parsed(&["/a/", "--max-keys=0"]), Ok(Rule { max_keys: Some(0), ..rule.clone() }));
        assert_eq!(
            parsed(&["/a/", "--max-keys=010", "--max-bytes=1KiB", "--each-child", "--mode=WARN"]),
            Ok(Rule {
                max_keys: Some(10),
                max_bytes: Some(1024),
                each_child: true,
                mode: Mode::Warn,
                ..rule
            })
        );
    }

    #[test]
    fn a_write_rate_is_a_size_per_second() {
        for flag in ["--write-rate=100KiB", "--write-rate=100 KiB/s"] {
            assert_eq!(parsed(&["/a/", flag]).map(|rule| rule.write_rate), Ok(Some(100 << 10)));
        }
    }

    #[test]
    fn mistakes_name_the_flag() {
        for (line, expected) in [
            (&["/a/"][..], "pass --max-keys, --max-bytes or --write-rate"),
            (&["/a/", "--write-rate=5%"], "--write-rate \"5%\" is not a size per second"),
            (&["/a/", "--write-rate=100"], "at least 1000 bytes"),
            (&["/a/", "--max-keys=-1"], "--max-keys \"-1\" is not a number"),
            (&["/a/", "--max-keys="], "--max-keys \"\" is not a number"),
            (&["/a/", "--max-bytes=lots"], "--max-bytes \"lots\" is not a size"),
            (&["/a/", "--max-keys=1", "--mode=off"], "--mode \"off\" is neither"),
            (&["__retcd/quota/a", "--max-keys=1"], "cannot be limited"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(expected), "{line:?}: {error}");
        }
    }

    #[test]
    fn printed_commands_quote_the_prefix() {
        let command = |prefix: &[u8]| delete_command(&rule_key(prefix));
        assert_eq!(command(b"/a/"), "etcdctl quota delete /a/");
        assert_eq!(command(b""), "etcdctl quota delete ''");
        assert_eq!(command(b"-$(x)"), "etcdctl quota delete -- '-$(x)'");
        assert_eq!(command(b"\x1b"), r"etcdctl quota delete $'\x1b'");
        assert_eq!(command(b"a\0"), r#"printf '\n%s\n\n\n' 'del "__retcd/quota/a\x00"' | etcdctl txn"#);
        assert!(command(&[b'a'; 1025]).starts_with("etcdctl del --prefix __retcd/quota/aaa"));
    }
}
