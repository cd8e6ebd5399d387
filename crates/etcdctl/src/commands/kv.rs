//! `get`, `put`, `del` and `compaction`, and the request builders that `txn` also uses.

use std::io::{IsTerminal as _, Read as _};
use std::time::Duration;

use bytes::Bytes;
use client::internal::with_prefix;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use gotext::quote;

use crate::advice;
use crate::failure::{BAD_FEATURE, ERROR, Failure};
use crate::print::{Answer, Format, say};
use crate::session::Session;
use cli::Flags;
use cli::stdin::Bounded;
use cli::text::lossy;

/// How long `del` waits before it deletes a range that `--range` has not confirmed, so that the user can interrupt the
/// command.
pub const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

const TO_THE_END: Bytes = Bytes::from_static(b"\0");

pub async fn get(session: &mut Session) -> Result<(), Failure> {
    let request = range_request(session.flags(), &session.invocation.args)?;
    let (mut settings, client) = session.open().await?;
    let client = settings.limited(&client);
    let response = match session.flags().bool("stream") {
        true => client.range_stream(request).await?,
        false => client.call(request).await?,
    };
    if session.flags().bool("count-only") && settings.printer.format != Format::Fields {
        return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
    }
    if session.flags().bool("print-value-only") {
        if settings.printer.format != Format::Simple {
            return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
        }
        settings.printer.value_only = true;
    }
    if session.flags().bool("kube") {
        if settings.printer.format != Format::Simple {
            return Err(Failure::arguments("kube is only for `--write-out=simple`"));
        }
        settings.printer.objects = true;
    }
    session.print(&settings, Answer::Get(&response))
}

pub async fn put(session: &mut Session) -> Result<(), Failure> {
    refuse_more_values(&session.invocation.args)?;
    let request =
        put_request(session.flags(), &session.invocation.args, || read_stdin(session.input_limit_bytes()))?;
    let (settings, client) = session.open().await?;
    let response = settings.limited(&client).call(request).await?;
    session.print(&settings, Answer::Put(&response))
}

pub async fn del(session: &mut Session) -> Result<(), Failure> {
    let request = delete_request(session.flags(), &session.invocation.args)?;
    let is_unasked = warn_of_range(session.flags(), &session.invocation.args);
    let (settings, client) = session.open().await?;
    if is_unasked {
        let count = pb::RangeRequest {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            count_only: true,
            ..Default::default()
        };
        match settings.limited(&client).call(count).await {
            Ok(found) => advice::say(&about_range(found.count, &session.invocation.args)),
            Err(error @ client::Error::DeadlineExceeded) => return Err(error.into()),
            // The count is only for the hint, so ignore other errors. For example, the user may be allowed to delete
            // the keys but not to read them.
            Err(_) => {}
        }
        tokio::time::sleep(RANGE_DELETE_DELAY).await;
    }
    let rules = super::quota::rules_within(&settings.limited(&client), &request).await?;
    let response = settings.limited(&client).call(request).await?;
    if rules > 0 {
        crate::advice::warn(&format!(
            "the range included all quota rules ({rules}). Set them again with `etcdctl quota set`"
        ));
    }
    session.print(&settings, Answer::Del(&response))
}

pub async fn compaction(session: &mut Session) -> Result<(), Failure> {
    let [revision] = &session.invocation.args[..] else {
        return Err(Failure::arguments("compaction command needs 1 argument"));
    };
    let revision = gotext::int(&lossy(revision), 10).map_err(|text| Failure::new(ERROR, text))?;
    let physical = session.flags().bool("physical");
    let (settings, client) = session.open().await?;
    settings.limited(&client).call(pb::CompactionRequest { revision, physical }).await?;
    say(format!("compacted revision {revision}"));
    Ok(())
}

/// Rejects extra arguments, which usually come from an unquoted value. Upstream silently stores only the first word.
fn refuse_more_values(args: &[Bytes]) -> Result<(), Failure> {
    let Some((_, more @ [_, ..])) = args.split_at_checked(2) else { return Ok(()) };
    let more: Vec<_> = more.iter().map(quote).collect();
    Err(Failure::arguments(format!(
        "put takes a key and one value, but {} is left over: quote a value that contains spaces",
        more.join(" ")
    )))
}

fn read_stdin(limit_bytes: u64) -> Result<Bytes, Failure> {
    if std::io::stdin().is_terminal() {
        advice::say("type the value, then press Enter and Ctrl-D");
    }

    let mut value = Vec::new();
    Bounded::new(std::io::stdin(), limit_bytes).read_to_end(&mut value).map_err(|error| {
        Failure::arguments(format!("cannot read the value from stdin: {}", types::os_reason(&error)))
    })?;
    Ok(value.into())
}

/// Whether `--consistency` asks for a serializable read instead of a linearizable one.
pub fn is_serializable(flags: &Flags) -> Result<bool, Failure> {
    match &flags.text("consistency")[..] {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(BAD_FEATURE, format!("unknown consistency flag {}", quote(other)))),
    }
}

fn refuse_both(flags: &Flags, one: &str, other: &str) -> Result<(), Failure> {
    match flags.bool(one) && flags.bool(other) {
        true => Err(Failure::arguments(format!(
            "`--{one}` and `--{other}` cannot be set at the same time, choose one"
        ))),
        false => Ok(()),
    }
}

/// Returns `(key, range_end)` from the arguments, `--prefix` and `--from-key`.
fn key_range(flags: &Flags, args: &[Bytes]) -> Result<(Bytes, Bytes), Failure> {
    let key = args[0].clone();
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    match args.get(1) {
        Some(_) if prefix || from_key => Err(Failure::arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        Some(end) => Ok((key, end.clone())),
        None if prefix => Ok(with_prefix(key)),
        None if from_key && key.is_empty() => Ok((TO_THE_END, TO_THE_END)),
        None if from_key => Ok((key, TO_THE_END)),
        None => Ok((key, Bytes::new())),
    }
}

pub fn range_request(flags: &Flags, args: &[Bytes]) -> Result<pb::RangeRequest, Failure> {
    if args.is_empty() {
        return Err(Failure::arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    }
    refuse_both(flags, "prefix", "from-key")?;
    refuse_both(flags, "keys-only", "count-only")?;
    let serializable = is_serializable(flags)?;
    let (key, range_end) = key_range(flags, args)?;
    let (sort_target, sort_order) = sorting(flags)?;
    let positive = |name: &str| flags.int(name).max(0);
    let bounds = |min: &str, max: &str, names: (&str, &str)| {
        let (least, most) = (positive(min), positive(max));
        match most > 0 && flags.int(min) > most {
            true => Err(Failure::new(BAD_FEATURE, format!("{}(={least}) > {}(={most})", names.0, names.1))),
            false => Ok((least, most)),
        }
    };
    let create = bounds("min-create-rev", "max-create-rev", ("getMinCreateRev", "getMaxCreateRev"))?;
    let modified = bounds("min-mod-rev", "max-mod-rev", ("getMinModRev", "getMaxModRev"))?;
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: positive("rev"),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.bool("keys-only"),
        count_only: flags.bool("count-only"),
        min_mod_revision: modified.0,
        max_mod_revision: modified.1,
        min_create_revision: create.0,
        max_create_revision: create.1,
    })
}

fn sorting(flags: &Flags) -> Result<(SortTarget, SortOrder), Failure> {
    let (order, target) = (flags.text("order"), flags.text("sort-by"));
    let sort_order = match &order.to_uppercase()[..] {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::new(BAD_FEATURE, format!("bad sort order {order}"))),
    };
    let sort_target = match &target.to_uppercase()[..] {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::new(BAD_FEATURE, format!("bad sort target {target}"))),
    };
    // The store already returns keys in ascending order. Requesting that order explicitly would make the server read
    // the whole range before it applies the limit.
    match (sort_target, sort_order) {
        (SortTarget::Key, SortOrder::Ascend) => Ok((SortTarget::Key, SortOrder::None)),
        sorting => Ok(sorting),
    }
}

/// Builds a put request. If no argument gives the value, `read_value` is called and must return a non-empty value.
pub fn put_request(
    flags: &Flags,
    args: &[Bytes],
    read_value: impl FnOnce() -> Result<Bytes, Failure>,
) -> Result<pb::PutRequest, Failure> {
    let missing = || Failure::arguments("put command needs 1 argument and input from stdin or 2 arguments");
    let key = args.first().ok_or_else(missing)?.clone();
    let ignore_value = flags.bool("ignore-value");
    let value = match args.get(1) {
        Some(_) if ignore_value => {
            return Err(Failure::arguments("put command needs only 1 argument when 'ignore-value' is set"));
        }
        Some(value) => value.clone(),
        None if ignore_value => Bytes::new(),
        None => Some(read_value()?).filter(|value| !value.is_empty()).ok_or_else(missing)?,
    };
    let lease = gotext::int(&flags.text("lease"), 16)
        .map_err(|text| Failure::arguments(format!("bad lease ID ({text}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key,
        value,
        lease,
        prev_kv: flags.bool("prev-kv"),
        ignore_value,
        ignore_lease: flags.bool("ignore-lease"),
    })
}

pub fn delete_request(flags: &Flags, args: &[Bytes]) -> Result<pb::DeleteRangeRequest, Failure> {
    if args.is_empty() || args.len() > 2 {
        return Err(Failure::arguments(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    refuse_both(flags, "prefix", "from-key")?;
    let (key, range_end) = key_range(flags, args)?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: flags.bool("prev-kv") })
}

/// Warns if a second argument makes the deletion a range and `--range` does not confirm it. If this returns `true`, the
/// caller must wait for [`RANGE_DELETE_DELAY`].
pub fn warn_of_range(flags: &Flags, args: &[Bytes]) -> bool {
    let [first, end] = args else { return false };
    if flags.bool("range") {
        return false;
    }
    eprintln!(
        "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
        quote(first),
        quote(end)
    );
    true
}

/// Returns a hint with the number of keys in the range, and how to quote the arguments if they were meant as one key.
fn about_range(count: i64, args: &[Bytes]) -> String {
    let words: Vec<_> = args.iter().map(|word| lossy(word)).collect();
    format!(
        "keys that will be deleted: {count}. To delete a single key that contains a space, quote it: {}",
        quote(words.join(" "))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::ROOT;
    use cli::parse::{Outcome, parse};

    fn parsed(line: &str) -> (Flags, Vec<Bytes>) {
        let words: Vec<_> =
            line.split(' ').map(|word| Bytes::copy_from_slice(word.trim_matches('\'').as_bytes())).collect();
        match parse(&ROOT, &words) {
            Outcome::Run(invocation) => (invocation.flags, invocation.args),
            other => panic!("{line}: {other:?}"),
        }
    }

    fn range(line: &str) -> Result<pb::RangeRequest, Failure> {
        let (flags, args) = parsed(line);
        range_request(&flags, &args)
    }

    fn refused(line: &str, code: i32, text: &str) {
        assert_eq!(range(line), Err(Failure::new(code, text)), "{line}");
    }

    #[test]
    fn ranges() {
        assert_eq!(range("get a --prefix").unwrap().range_end, "b");
        let everything = range("get '' --prefix").unwrap();
        assert_eq!((&everything.key[..], &everything.range_end[..]), (&b"\0"[..], &b"\0"[..]));
        assert_eq!(range("get a --from-key").unwrap().range_end, "\0");
        assert_eq!(range("get a c ignored").unwrap().range_end, "c");
        assert_eq!(range("get '' --from-key").unwrap().key, "\0");
        // An ascending sort by key is not sent, because it is the store's own order.
        assert_eq!(range("get a --order ascend").unwrap().sort_order, SortOrder::None as i32);
        let by_version = range("get a --order ascend --sort-by version").unwrap();
        assert_eq!(by_version.sort_order, SortOrder::Ascend as i32);
        assert_eq!(by_version.sort_target, SortTarget::Version as i32);
    }

    #[test]
    fn ranges_that_are_refused() {
        refused("get", 128, "get command needs one argument as key and an optional argument as range_end");
        refused("get a --order foo", 4, "bad sort order foo");
        refused("get a --sort-by foo", 4, "bad sort target foo");
        refused("get a --consistency x", 4, "unknown consistency flag \"x\"");
        refused(
            "get a --prefix --from-key",
            128,
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        );
        refused(
            "get a b --prefix",
            128,
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        );
        refused("get a --min-mod-rev 5 --max-mod-rev 3", 4, "getMinModRev(=5) > getMaxModRev(=3)");
    }

    #[test]
    fn a_value_that_the_shell_cut_is_refused() {
        let check = |line: &str| refuse_more_values(&parsed(line).1);
        let text = "put takes a key and one value, but \"day\" \"sir\" is left over: quote a value that contains spaces";
        assert_eq!(check("put k good day sir"), Err(Failure::arguments(text)));
        assert!(check("put k {\"a\": 1}").is_err());
        assert!(check("put k v --prev-kv").is_ok() && check("put k").is_ok() && check("put").is_ok());
    }

    #[test]
    fn puts() {
        let request = |line: &str, stdin: &'static str| {
            let (flags, args) = parsed(line);
            put_request(&flags, &args, || Ok(Bytes::from_static(stdin.as_bytes())))
        };
        assert_eq!(request("put k v --lease 1f", "").unwrap().lease, 0x1f);
        assert_eq!(request("put k", "from stdin\n").unwrap().value, "from stdin\n");
        let missing = "put command needs 1 argument and input from stdin or 2 arguments";
        assert_eq!(request("put k", ""), Err(Failure::new(128, missing)));
        let text = "bad lease ID (strconv.ParseInt: parsing \"zz\": invalid syntax), expecting ID in Hex";
        assert_eq!(request("put k v --lease zz", ""), Err(Failure::new(128, text)));
        let text = "put command needs only 1 argument when 'ignore-value' is set";
        assert_eq!(request("put k v --ignore-value", ""), Err(Failure::new(128, text)));
    }
}
