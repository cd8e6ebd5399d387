//! `txn`: reads three blocks of lines from stdin and runs them as one transaction.
//!
//! A line with extra words is rejected. Upstream ignores them, and so stores only the first word of an unquoted value.
//! A comment may follow a complete condition or request.
//!
//! The last block does not need a terminating empty line. If a pipe ends in an earlier block or in the middle of a
//! line, the input may be truncated, so nothing is executed. A regular file is assumed to be complete.
//!
//! Text after the last block is rejected too. It shows that an extra empty line has moved requests into the wrong block.

use std::fmt::Display;
use std::io::{BufRead, BufReader, IsTerminal as _};
use std::time::Duration;

use bytes::Bytes;
use client::Condition;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request as Op;
use gotext::{quote, unquote_front};

use super::Run;
use super::kv;
use crate::failure::{Failure, INVALID_INPUT};
use crate::print::{Answer, say};
use crate::session::Session;
use crate::table::TXN_ROOT;
use cli::help;
use cli::parse::{Outcome, parse};
use cli::stdin::{Bounded, Unbuffered};
use cli::text::{lossy, misquoted, word_places, words};

/// How long to wait for the end of a pipe after the last block. Its writer may keep it open until it has the result.
const PIPE_END_TIMEOUT: Duration = Duration::from_millis(250);
/// A longer error message quotes too much of the input, and loses its middle.
const MAX_MESSAGE_BYTES: usize = 2000;

pub async fn txn(session: &mut Session) -> Result<(), Failure> {
    if !session.invocation.args.is_empty() {
        return Err(Failure::arguments("txn command does not accept argument"));
    }
    let (settings, client) = session.open().await?;
    let is_interactive = session.flags().bool("interactive");
    let prompt = |text: &str| {
        if is_interactive {
            say(text);
        }
    };
    let end = match () {
        () if is_interactive || std::io::stdin().is_terminal() => End::Cancels,
        () if std::fs::metadata("/dev/stdin").is_ok_and(|stdin| stdin.is_file()) => End::OfFile,
        () => End::OfPipe,
    };
    let mut input = BufReader::new(Bounded::new(Unbuffered::default(), session.input_limit_bytes()));
    let request = read(&mut input, end, prompt).await?;
    if !std::io::stdin().is_terminal() {
        input.get_mut().get_mut().end_after_silence(PIPE_END_TIMEOUT);
        refuse_rest(input)?;
    }

    let response = settings.limited_if_asked(&client).call(request).await?;
    session.print(&settings, Answer::Txn(&response))
}

/// How to interpret the end of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The input is interactive, so its end means that the user cancelled.
    Cancels,
    /// The input is a pipe, which may have been cut off.
    OfPipe,
    OfFile,
}

async fn read(input: impl BufRead, end: End, prompt: impl Fn(&str)) -> Result<pb::TxnRequest, Failure> {
    let mut request = pb::TxnRequest::default();
    let mut lines = Lines::new(input, end);
    prompt("compares:");
    while let Some(line) = lines.next()? {
        request.compare.push(parse_compare(&line)?);
    }
    lines.refuse_end(true)?;
    prompt("success requests (get, put, del):");
    while let Some(line) = lines.next()? {
        request.success.push(parse_request(&line).await?);
    }
    lines.refuse_end(end != End::OfFile || request.success.is_empty())?;
    prompt("failure requests (get, put, del):");
    while let Some(line) = lines.next()? {
        request.failure.push(parse_request(&line).await?);
    }
    lines.refuse_end(end == End::Cancels || (request.success.is_empty() && request.failure.is_empty()))?;
    Ok(request)
}

/// Fails if `input` has anything but empty lines and comments.
fn refuse_rest(input: impl BufRead) -> Result<(), Failure> {
    for line in input.split(b'\n') {
        let line = line.map_err(invalid)?;
        let text = line.trim_ascii();
        if !is_empty_or_comment(text) {
            return Err(invalid(format!(
                "{} is left over after the failure requests; separate the three blocks with exactly one empty line",
                quote(text)
            )));
        }
    }
    Ok(())
}

fn is_empty_or_comment(text: &[u8]) -> bool {
    text.is_empty() || text.starts_with(b"#") || text.starts_with(b"//")
}

fn invalid(text: impl ToString) -> Failure {
    let text = text.to_string();
    if text.len() <= MAX_MESSAGE_BYTES {
        return Failure::new(INVALID_INPUT, text);
    }

    let head = &text.as_bytes()[..MAX_MESSAGE_BYTES / 2];
    let tail = &text.as_bytes()[text.len() - MAX_MESSAGE_BYTES / 2..];
    let omitted = text.len() - MAX_MESSAGE_BYTES;
    Failure::new(INVALID_INPUT, format!("{}[{omitted} bytes omitted]{}", lossy(head), lossy(tail)))
}

/// Reads the lines of a transaction.
struct Lines<R> {
    input: R,
    end: End,
    /// The number of the last line read, starting at 1.
    number: usize,
    /// Whether the end of the input has been reached.
    ended: bool,
}

impl<R: BufRead> Lines<R> {
    fn new(input: R, end: End) -> Self {
        Self { input, end, number: 0, ended: false }
    }

    /// Fails with the error `EOF` if the input has ended at a place where it must not end. The caller passes
    /// `is_refused = true` at such places.
    fn refuse_end(&self, is_refused: bool) -> Result<(), Failure> {
        if !self.ended || !is_refused {
            return Ok(());
        }
        Err(invalid("EOF"))
    }

    /// Returns the next line, or `None` at an empty line or the end of the input, both of which end a block. Fails if a
    /// pipe ends in the middle of a line, because the rest may be missing.
    fn next(&mut self) -> Result<Option<Line>, Failure> {
        let mut line = Vec::new();
        if !self.ended {
            self.input.read_until(b'\n', &mut line).map_err(invalid)?;
            self.number += 1;
            self.ended = line.last() != Some(&b'\n');
        }
        let text = if self.number == 1 { textfile::without_mark(&line) } else { Some(&line[..]) };
        let text = text.ok_or_else(|| invalid("line 1: the input is UTF-16: save it as UTF-8"))?;
        let line = Line { number: self.number, text: text.trim_ascii().to_vec() };
        self.refuse_end(!line.text.is_empty() && self.end != End::OfFile)?;
        Ok((!line.text.is_empty()).then_some(line))
    }
}

/// A line without surrounding whitespace.
struct Line {
    /// The line number, starting at 1.
    number: usize,
    text: Vec<u8>,
}

impl Line {
    /// Returns an error that quotes this line.
    fn refuse(&self, why: impl Display) -> Failure {
        invalid(format!("line {}: {why}: {}", self.number, lossy(&self.text)))
    }
}

fn parse_compare(whole: &Line) -> Result<pb::Compare, Failure> {
    let line = &whole.text[..];
    let shown = lossy(line);
    let malformed = || invalid(format!("malformed comparison: {shown}"));
    let open = line.iter().position(|&byte| byte == b'(').ok_or_else(malformed)?;
    let target = lossy(&line[..open]);
    let (key, operator, value, rest) = scan(&line[open + 1..]).map_err(|(key, operator)| {
        let got = format!("{target}({}) {operator} {}", quote(key), quote(""));
        invalid(format!("malformed comparison: {shown}; got {got}"))
    })?;
    let rest = rest.trim_ascii();
    if !is_empty_or_comment(rest) {
        return Err(whole.refuse(format!("{} is left over; write one condition per line", quote(rest))));
    }
    let result = match &operator[..] {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(invalid(format!("malformed comparison: {shown} (unknown operator {operator})"))),
    };
    let bad_number = |_| invalid(format!("invalid txn compare request: {shown}"));
    let number = || gotext::int(&lossy(&value), 10).map_err(bad_number);
    Ok(match &target[..] {
        "ver" | "version" => Condition::key_version(key, result, number()?),
        "c" | "create" => Condition::create_revision(key, result, number()?),
        "m" | "mod" => Condition::mod_revision(key, result, number()?),
        "val" | "value" => Condition::value(key, result, value),
        "lease" => Condition::lease(key, result, lease_id(&lossy(&value)).map_err(bad_number)?),
        _ => return Err(invalid(format!("malformed comparison: {shown} (unknown target {target})"))),
    })
}

/// Parses a lease ID. An ID of up to 16 digits is hexadecimal, as etcdctl prints it. A longer ID is decimal, as in JSON
/// output.
fn lease_id(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    gotext::int(digits, if digits.len() <= 16 { 16 } else { 10 })
}

/// Parses `"key") operator "value"`, which is the part of a comparison after the opening parenthesis. Returns the key,
/// the operator, the value and the rest of the line. On error, returns as much of the key and the operator as was
/// parsed.
#[allow(clippy::type_complexity)]
fn scan(text: &[u8]) -> Result<(Vec<u8>, String, Vec<u8>, &[u8]), (Vec<u8>, String)> {
    let nothing = || (Vec::new(), String::new());
    let (key, rest) = unquote_front(text.trim_ascii_start()).ok_or_else(nothing)?;
    let Some(rest) = rest.strip_prefix(b")").filter(|rest| rest.first().is_some_and(u8::is_ascii_whitespace))
    else {
        return Err((key, String::new()));
    };
    let rest = rest.trim_ascii_start();
    let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
    let operator = lossy(&rest[..end]);
    match unquote_front(rest[end..].trim_ascii_start()) {
        Some((value, rest)) => Ok((key, operator, value, rest)),
        None => Err((key, operator)),
    }
}

async fn parse_request(whole: &Line) -> Result<pb::RequestOp, Failure> {
    let line = without_comment(&whole.text);
    let shown = lossy(line);
    let words = words(line).ok_or_else(|| invalid("invalid syntax"))?;
    if words.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {shown}")));
    }
    let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
    let invocation = match parse(&TXN_ROOT, &words) {
        Outcome::Run(invocation) => invocation,
        Outcome::Usage(_, path) | Outcome::Help(path) => {
            eprintln!("{}", help::usage(&path, crate::GLOBAL_FLAGS));
            return Err(invalid(format!("invalid txn request: {shown}")));
        }
        Outcome::Unknown(..) => return Err(invalid(format!("invalid txn request: {shown}"))),
    };
    let (flags, args) = (&invocation.flags, &invocation.args[..]);
    if let Some(why) = misquoted(line) {
        return Err(whole.refuse(why));
    }
    match (invocation.command().run, args.get(2)) {
        (Some(Run::Put), Some(word)) => {
            return Err(whole.refuse(format!("{} is left over; {}", quote(word), quoted_value(line))));
        }
        (Some(Run::Get), Some(word)) => return Err(whole.refuse(format!("{} is left over", quote(word)))),
        _ => {}
    }
    let request = match invocation.command().run {
        // The value cannot be read from stdin, which contains the rest of the transaction.
        Some(Run::Put) => Op::RequestPut(kv::put_request(flags, args, || Ok(Bytes::new()))?),
        Some(Run::Get) => Op::RequestRange(kv::range_request(flags, args)?),
        _ => {
            let request = kv::delete_request(flags, args)?;
            if kv::warn_of_range(flags, args) {
                tokio::time::sleep(kv::RANGE_DELETE_DELAY).await;
            }
            Op::RequestDeleteRange(request)
        }
    };
    Ok(pb::RequestOp { request: Some(request) })
}

/// Removes a comment after a complete request. `#` and `//` are also valid in keys and values, so they begin a comment
/// only as a word of their own or after a quoted word, and only where they cannot be an argument.
fn without_comment(line: &[u8]) -> &[u8] {
    let places = word_places(line);
    for (index, place) in places.iter().enumerate().skip(1) {
        let word = &line[place.clone()];
        let follows_quoted = matches!(line[places[index - 1].start], b'"' | b'\'');
        let is_marker = matches!(word, b"#" | b"//") || (follows_quoted && is_empty_or_comment(word));
        // A marker that touches a closing quote is more likely part of a misquoted value.
        if !is_marker || places[index - 1].end == place.start {
            continue;
        }

        let request = line[..place.start].trim_ascii_end();
        let words: Vec<Bytes> = words(request).into_iter().flatten().map(Bytes::from).collect();
        let Outcome::Run(invocation) = parse(&TXN_ROOT, &words) else { break };

        let is_complete = match (invocation.command().run, invocation.args.len()) {
            (_, 0) => false,
            (Some(Run::Put), 1) => invocation.flags.bool("ignore-value"),
            // The word is the end of a range, unless more text than flags follows.
            (_, 1) => places.get(index + 1).is_some_and(|next| line[next.start] != b'-'),
            _ => true,
        };
        if is_complete {
            return request;
        }
    }
    line
}

/// Returns the hint for a `put` line with extra words: everything after the key should be quoted as one value. The hint
/// includes the corrected line, unless a word begins with a dash and so may be a flag.
fn quoted_value(line: &[u8]) -> String {
    let ranges = word_places(line);
    if ranges.iter().any(|range| line[range.start] == b'-') {
        return "quote the value".to_owned();
    }
    let (key, value) = (&line[ranges[1].clone()], &line[ranges[2].start..]);
    let value = match value.contains(&b'\'') {
        true => quote(value),
        false => format!("'{}'", lossy(value)),
    };
    format!("quote the value: put {} {value}", lossy(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
    }

    fn line(text: &str) -> Line {
        Line { number: 7, text: text.into() }
    }

    fn refused(text: &str, expected: &str) {
        assert_eq!(parse_compare(&line(text)), Err(Failure::new(3, expected)));
    }

    #[test]
    fn comparisons() {
        let compare = parse_compare(&line(r#"mod("k\x00") > "5""#)).unwrap();
        assert_eq!(&compare.key[..], b"k\0");
        assert_eq!(compare.result, CompareResult::Greater as i32);
        assert_eq!(compare.target, CompareTarget::Mod as i32);
        assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(5)));
        let compare = parse_compare(&line("val(`k`)  !=  `a b`")).unwrap();
        assert_eq!(compare.target_union, Some(TargetUnion::Value("a b".into())));
        for comment in ["# as it was", "// as it was", "#"] {
            let compare = parse_compare(&line(&format!("val(\"k\") = \"1\" {comment}"))).unwrap();
            assert_eq!(compare.target_union, Some(TargetUnion::Value("1".into())), "{comment}");
        }
        let lease = |text: &str| parse_compare(&line(text)).unwrap().target_union;
        assert_eq!(lease("lease(\"k\") = \"1f\""), Some(TargetUnion::Lease(0x1f)));
        let decimal = "lease(\"k\") = \"7034519252120257335\"";
        assert_eq!(lease(decimal), Some(TargetUnion::Lease(7034519252120257335)));
    }

    #[test]
    fn comparisons_that_are_refused() {
        refused("foo", "malformed comparison: foo");
        refused("bad(\"foo\") > \"1\"", "malformed comparison: bad(\"foo\") > \"1\" (unknown target bad)");
        refused("val(\"k\") =", "malformed comparison: val(\"k\") =; got val(\"k\") = \"\"");
        refused("mod(\"foo\") > \"x\"", "invalid txn compare request: mod(\"foo\") > \"x\"");
        refused("mod(\"foo\") == \"1\"", "malformed comparison: mod(\"foo\") == \"1\" (unknown operator ==)");
        refused(
            "val(\"a\") = \"1\" && ver(\"b\") > \"0\"",
            "line 7: \"&& ver(\\\"b\\\") > \\\"0\\\"\" is left over; write one condition per line: val(\"a\") = \"1\" && ver(\"b\") > \"0\"",
        );
    }

    #[test]
    fn requests() {
        let request = |text: &str| block_on(parse_request(&line(text)));
        let Op::RequestPut(put) = request("put a 'x y' --prev-kv").unwrap().request.unwrap() else {
            panic!()
        };
        assert_eq!((&put.value[..], put.prev_kv), (&b"x y"[..], true));
        let Op::RequestRange(get) = request("get k --prefix").unwrap().request.unwrap() else { panic!() };
        assert_eq!(get.range_end, "l");
        let refused = |line: &str, code: i32, text: &str| {
            assert_eq!(request(line), Err(Failure::new(code, text)), "{line}");
        };
        refused("put", 3, "invalid txn compare request: put");
        refused("lease grant 10", 3, "invalid txn request: lease grant 10");
        refused("get k --bogus", 3, "invalid txn request: get k --bogus");
        refused("put k", 128, "put command needs 1 argument and input from stdin or 2 arguments");
    }

    /// Regression test: only the first word of an unquoted value with spaces was stored, and the result was SUCCESS.
    #[test]
    fn a_value_is_taken_whole_or_not_at_all() {
        let refused = |text: &str, why: &str| {
            let expected = Failure::new(3, format!("line 7: {why}: {text}"));
            assert_eq!(block_on(parse_request(&line(text))), Err(expected));
        };
        refused("put a good day", "\"day\" is left over; quote the value: put a 'good day'");
        refused("put b {\"a\": 1}", "\"1}\" is left over; quote the value: put b '{\"a\": 1}'");
        refused("put b it's so", "\"so\" is left over; quote the value: put b \"it's so\"");
        refused("put b 'it's so'", "a closing quote is not followed by a space");
        refused("put b \"half", "a quote is never closed");
        refused("put b '[1]'[2]", "a closing quote is not followed by a space");
        refused("put b x y --prev-kv", "\"y\" is left over; quote the value");
        refused("get a b c", "\"c\" is left over");
        let whole = |text: &str| match block_on(parse_request(&line(text))).unwrap().request.unwrap() {
            Op::RequestPut(put) => put.value,
            other => panic!("{other:?}"),
        };
        assert_eq!(whole("put b '{\"a\": 1}'"), "{\"a\": 1}");
        assert_eq!(whole("put b {\"a\":[1,2]}"), "{\"a\":[1,2]}");
        assert_eq!(whole("put b it's"), "it's");
    }

    #[test]
    fn the_end_of_the_input_ends_a_block() {
        let mut lines = Lines::new(&b"\xef\xbb\xbfa\r\n\n  b \nc\n"[..], End::OfPipe);
        let mut next = || lines.next().unwrap().map(|line| (line.number, lossy(&line.text)));
        assert_eq!(next(), Some((1, "a".into())));
        assert_eq!(next(), None);
        assert_eq!(next(), Some((3, "b".into())));
        assert_eq!(next(), Some((4, "c".into())));
        assert_eq!((next(), next()), (None, None));
        assert!(lines.ended && lines.refuse_end(false).is_ok());
        assert_eq!(lines.refuse_end(true), Err(Failure::new(3, "EOF")));
        let wide: Vec<u8> = "\u{feff}a\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(Lines::new(&wide[..], End::OfFile).next().is_err());
    }

    /// A pipe can be cut off anywhere, even inside a value.
    #[test]
    fn a_transaction_that_broke_off_is_refused() {
        const WHOLE: &str = "ver(\"a\") = \"0\"\n\nput balance 1000\nput log x\n\nget log\nget balance\n\n";
        let read = |input: &str, end| block_on(read(input.as_bytes(), end, |_| {}));
        let whole = read(WHOLE, End::Cancels).unwrap();
        assert_eq!((whole.compare.len(), whole.success.len(), whole.failure.len()), (1, 2, 2));
        // Input that ends after a complete line of the last block is accepted.
        let last_block = WHOLE.find("get").unwrap();
        for end in 0..WHOLE.len() {
            let is_taken = end >= last_block && WHOLE[..end].ends_with('\n');
            assert_eq!(read(&WHOLE[..end], End::OfPipe).is_ok(), is_taken, "{:?}", &WHOLE[..end]);
            assert!(read(&WHOLE[..end], End::Cancels).is_err(), "{:?}", &WHOLE[..end]);
        }
    }

    /// Editors may omit the final newline, and users may omit the trailing empty lines.
    #[test]
    fn the_end_of_a_file_is_its_end() {
        let read = |input: &str| block_on(read(input.as_bytes(), End::OfFile, |_| {}));
        for (input, requests) in [
            ("\nput a 1", (1, 0)),
            ("ver(\"a\") = \"0\"\n\nput a 1\nput b 2\n", (2, 0)),
            ("ver(\"a\") = \"0\"\r\n\r\nput a 1\r\n\r\nget a", (1, 1)),
        ] {
            let read = read(input).unwrap();
            assert_eq!((read.success.len(), read.failure.len()), requests, "{input:?}");
        }
        for nothing in ["", "\n\n", "ver(\"a\") = \"0\"", "ver(\"a\") = \"0\"\n\n"] {
            assert!(read(nothing).is_err(), "{nothing:?}");
        }
    }

    /// Regression test: the line was refused, with the advice to store the comment.
    #[test]
    fn a_comment_may_follow_a_request() {
        let request = |text: &str| block_on(parse_request(&line(text))).unwrap();

        for (plain, comment) in [
            ("put limit \"10\"", "# the default"),
            ("put limit 10", "// it's the \"default"),
            ("put limit '10'", "#default"),
            ("put limit 10 --prev-kv", "# not --lease=1"),
            ("put limit --ignore-value", "#"),
            ("put # #", "# both are arguments"),
            ("get limit", "# the new one"),
            ("get a b", "#"),
            ("del a --prefix", "# all of them"),
        ] {
            assert_eq!(request(&format!("{plain} {comment}")), request(plain), "{plain}");
        }
    }

    #[test]
    fn an_argument_is_not_taken_for_a_comment() {
        for text in [
            "put colour #fff",
            "put \"url\" //host",
            "put a '# b'",
            "put a issue #5",
            "put a 'b'#c",
            "get ! #",
            "del / // --prev-kv",
        ] {
            assert_eq!(without_comment(text.as_bytes()), text.as_bytes(), "{text}");
        }
    }

    #[test]
    fn an_error_quotes_only_part_of_a_long_line() {
        let long = "\0".repeat(100_000);

        for failure in [
            refuse_rest(long.as_bytes()).unwrap_err(),
            parse_compare(&line(&long)).unwrap_err(),
            block_on(parse_request(&line(&format!("put a b {long}")))).unwrap_err(),
        ] {
            let text = failure.text.unwrap();
            assert!(text.len() < MAX_MESSAGE_BYTES + 100 && text.contains("bytes omitted"), "{}", text.len());
        }
    }
}
