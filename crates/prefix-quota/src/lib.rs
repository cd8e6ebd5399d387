//! Quota rules for key prefixes, and how they are stored.
//!
//! A rule limits the live keys and bytes under a prefix. It is stored as an ordinary key, so it is replicated, is part
//! of every backup, and survives a migration to etcd, which ignores it. The key is [`RULE_PREFIX`] followed by the
//! limited prefix, so a prefix has at most one rule. The value is a JSON object:
//!
//! ```text
//! {"version":1,"max_keys":1000,"max_bytes":1048576,"each_child":true,"mode":"warn"}
//! ```
//!
//! `version` and at least one limit are required. An unknown field makes the rule unreadable, because a misspelled
//! limit must not go unnoticed. Members count and enforce in `apply::prefix_quotas`.
//!
//! A rule can also limit the rate of written bytes. That limit has its own key, [`RATE_PREFIX`] followed by the limited
//! prefix, because a member of retcd 0.9.0 would drop the whole rule for a new field:
//!
//! ```text
//! {"version":1,"bytes_per_second":102400,"each_child":true,"mode":"warn"}
//! ```
//!
//! Such a member protects this key like a rule, and reports it as unreadable. Either key can exist without the other.

#![forbid(unsafe_code)]

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The prefix of the keys that hold rules. It does not start with `/`, so Kubernetes and scripts that list or delete
/// everything under `/` do not see these keys.
pub const RULE_PREFIX: &[u8] = b"__retcd/quota/";
/// The end of the key range that [`RULE_PREFIX`] starts.
pub const RULE_RANGE_END: &[u8] = b"__retcd/quota0";
/// The prefix of the rule keys that hold write rates. No other rule has such a key, because its prefix would be reserved.
pub const RATE_PREFIX: &[u8] = b"__retcd/quota/__retcd/quota/write-rate/";
/// The lowest write rate, in bytes per second. It allows about three small writes in that time.
pub const MIN_WRITE_RATE: u64 = 1000;
/// The number of rule keys that a member reads, in key order. It reports and ignores further keys.
pub const MAX_RULES: usize = 1024;
/// The maximum length of a rule's prefix.
pub const MAX_PREFIX_BYTES: usize = 1024;
/// The maximum length of a rule key's value.
pub const MAX_VALUE_BYTES: usize = 4096;
/// The number of bytes after the rule's prefix that distinguish children. See [`child_of`].
pub(crate) const MAX_CHILD_NAME_BYTES: usize = 256;
/// The start of the error message for a write that a rule refuses. The gRPC code is `ResourceExhausted`.
pub const REFUSAL: &str = "retcd: prefix quota exceeded";
/// Like [`REFUSAL`], for a write that exceeds a write rate. The same write can succeed later.
pub const RATE_REFUSAL: &str = "retcd: prefix write rate exceeded";

const VERSION: u64 = 1;
/// The maximum length of the JSON parser's message, which can quote the value.
const MAX_DETAIL_CHARS: usize = 200;

/// What happens to a write that exceeds a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The write is refused.
    #[default]
    Enforce,
    /// The write is accepted, and is logged and counted.
    Warn,
}

impl Mode {
    /// Returns the name used in stored rules, flags and metric labels.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Enforce => "enforce",
            Self::Warn => "warn",
        }
    }

    /// Parses a name, in any case.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Enforce, Self::Warn].into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name))
    }
}

/// The limits for the keys under one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The limited prefix. The empty prefix covers all keys except the rule keys.
    pub prefix: Vec<u8>,
    /// The maximum number of live keys. Zero allows no key, and `None` sets no limit.
    pub max_keys: Option<u64>,
    /// The maximum total size of the live keys' stored records: key, value and revision metadata.
    pub max_bytes: Option<u64>,
    /// The bytes per second that the writes through each member may add to the history.
    pub write_rate: Option<u64>,
    /// Whether the limits apply to each child of the prefix separately ([`child_of`]), instead of to their sum.
    pub each_child: bool,
    pub mode: Mode,
}

/// The reason why a rule is invalid or unreadable. The messages contain no control characters.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum RuleError {
    #[error("the key does not start with __retcd/quota/")]
    NotARuleKey,
    #[error("the prefix is longer than {MAX_PREFIX_BYTES} bytes")]
    PrefixTooLong,
    #[error("the keys under __retcd/quota/ hold the rules and cannot be limited")]
    ReservedPrefix,
    #[error("the rule sets no limit")]
    NoLimit,
    #[error("the write rate is a size per second, and must be at least {MIN_WRITE_RATE} bytes")]
    RateTooLow,
    #[error("the value is longer than {MAX_VALUE_BYTES} bytes")]
    ValueTooLong,
    #[error("the rule has format version {0}, and this release reads only version {VERSION}")]
    UnknownVersion(u64),
    #[error("the mode is neither \"enforce\" nor \"warn\"")]
    UnknownMode,
    /// The value is not the expected JSON object. Holds the parser's message, quoted.
    #[error("the value is not a valid rule in UTF-8 JSON: {0}")]
    Malformed(String),
}

#[derive(Deserialize)]
struct Versioned {
    version: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<u64>,
    #[serde(default)]
    each_child: bool,
    mode: Option<String>,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct StoredRate {
    version: u64,
    bytes_per_second: u64,
    #[serde(default)]
    each_child: bool,
    mode: Option<String>,
}

/// One of the two keys of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: Vec<u8>,
    /// `None` if the key must not exist.
    pub value: Option<Vec<u8>>,
}

impl Rule {
    /// Checks that members would accept this rule.
    pub fn validate(&self) -> Result<(), RuleError> {
        if self.prefix.len() > MAX_PREFIX_BYTES {
            Err(RuleError::PrefixTooLong)
        } else if is_rule_key(&self.prefix) {
            Err(RuleError::ReservedPrefix)
        } else if !self.limits_size() && self.write_rate.is_none() {
            Err(RuleError::NoLimit)
        } else if self.write_rate.is_some_and(|rate| rate < MIN_WRITE_RATE) {
            Err(RuleError::RateTooLow)
        } else {
            Ok(())
        }
    }

    fn limits_size(&self) -> bool {
        self.max_keys.is_some() || self.max_bytes.is_some()
    }

    /// Returns what to write, in one transaction, to replace any rule for the prefix with this one.
    pub fn entries(&self) -> [Entry; 2] {
        let rate = self.write_rate.map(|bytes_per_second| {
            let mode = Some(self.mode.name().to_owned());
            encode(&StoredRate { version: VERSION, bytes_per_second, each_child: self.each_child, mode })
        });
        [
            Entry { key: self.key(), value: self.limits_size().then(|| self.value()) },
            Entry { key: rate_key(&self.prefix), value: rate },
        ]
    }

    /// Returns the key that stores the limits on keys and bytes.
    pub fn key(&self) -> Vec<u8> {
        rule_key(&self.prefix)
    }

    /// Returns the value that stores the limits on keys and bytes. Equal rules have equal values.
    pub fn value(&self) -> Vec<u8> {
        let Self { max_keys, max_bytes, each_child, .. } = *self;
        let mode = Some(self.mode.name().to_owned());
        encode(&Stored { version: VERSION, max_keys, max_bytes, each_child, mode })
    }

    /// Reads the limits that one key stores; see [`combine`]. A byte order mark and surrounding whitespace are ignored.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<Self, RuleError> {
        let prefix = limited_prefix(key).ok_or(RuleError::NotARuleKey)?.to_vec();

        let rule = if key.starts_with(RATE_PREFIX) {
            let StoredRate { bytes_per_second, each_child, mode, .. } = parse(value)?;
            Self {
                prefix,
                write_rate: Some(bytes_per_second),
                each_child,
                mode: parse_mode(mode)?,
                ..Self::default()
            }
        } else {
            let Stored { max_keys, max_bytes, each_child, mode, .. } = parse(value)?;
            Self { prefix, max_keys, max_bytes, write_rate: None, each_child, mode: parse_mode(mode)? }
        };
        rule.validate()?;
        Ok(rule)
    }
}

/// Joins the results of [`Rule::decode`] into one rule for each prefix, ordered by prefix. If the two keys of a rule
/// disagree about `each_child` or the mode, the key with the limits on keys and bytes decides.
pub fn combine(mut parts: Vec<Rule>) -> Vec<Rule> {
    parts.sort_by(|one, other| (&one.prefix, one.write_rate).cmp(&(&other.prefix, other.write_rate)));
    parts.dedup_by(|rate, kept| {
        let is_same = rate.prefix == kept.prefix;
        if is_same {
            kept.write_rate = rate.write_rate;
        }
        is_same
    });
    parts
}

fn encode(stored: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(stored).expect("numbers and strings can be serialized")
}

fn parse<T: DeserializeOwned>(value: &[u8]) -> Result<T, RuleError> {
    if value.len() > MAX_VALUE_BYTES {
        return Err(RuleError::ValueTooLong);
    }

    let value = value.strip_prefix(b"\xef\xbb\xbf").unwrap_or(value);
    // Read the version first, because another version may have other fields.
    let Versioned { version } = serde_json::from_slice(value).map_err(malformed)?;
    if version != VERSION {
        return Err(RuleError::UnknownVersion(version));
    }
    serde_json::from_slice(value).map_err(malformed)
}

fn parse_mode(name: Option<String>) -> Result<Mode, RuleError> {
    name.map_or(Ok(Mode::default()), |name| Mode::parse(&name).ok_or(RuleError::UnknownMode))
}

fn malformed(error: serde_json::Error) -> RuleError {
    RuleError::Malformed(gotext::quote(error.to_string().chars().take(MAX_DETAIL_CHARS).collect::<String>()))
}

/// Returns the key that stores the limits on the keys and bytes under `prefix`.
pub fn rule_key(prefix: &[u8]) -> Vec<u8> {
    [RULE_PREFIX, prefix].concat()
}

/// Returns the key that stores the write rate for `prefix`.
pub fn rate_key(prefix: &[u8]) -> Vec<u8> {
    [RATE_PREFIX, prefix].concat()
}

/// Returns both keys that can belong to the rule for `prefix`.
pub fn keys_of(prefix: &[u8]) -> [Vec<u8>; 2] {
    [rule_key(prefix), rate_key(prefix)]
}

/// Returns the prefix that a rule key limits, or `None` for another key.
pub fn limited_prefix(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(RATE_PREFIX).or_else(|| key.strip_prefix(RULE_PREFIX))
}

/// Cuts off a rule key one byte after the longest valid prefix. All keys that start with a cut key are unreadable.
pub fn truncated(key: &[u8]) -> &[u8] {
    let excess = limited_prefix(key).map_or(0, |prefix| prefix.len().saturating_sub(MAX_PREFIX_BYTES + 1));
    &key[..key.len() - excess]
}

/// Returns whether `key` is reserved for a rule.
pub fn is_rule_key(key: &[u8]) -> bool {
    key.starts_with(RULE_PREFIX)
}

/// Returns the child of a rule's prefix to which `key` belongs, as a prefix of `key`. The first `prefix_len` bytes of
/// `key` must be the rule's prefix.
///
/// The child extends through the next `/`. A `/` directly after the prefix is skipped, so the prefixes `/tenants` and
/// `/tenants/` both put `/tenants/a/x` into the child `/tenants/a/`. A key without a further `/` is a child of its own.
/// Names that agree in their first [`MAX_CHILD_NAME_BYTES`] bytes form one child.
pub fn child_of(prefix_len: usize, key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(prefix_len + MAX_CHILD_NAME_BYTES)];
    let separator = key.iter().skip(prefix_len + 1).position(|byte| *byte == b'/');
    separator.map_or(key, |position| &key[..prefix_len + position + 2])
}

/// Returns whether a result of [`child_of`] stands for all keys that start with it. Otherwise it is a single key.
pub fn child_is_prefix(prefix_len: usize, child: &[u8]) -> bool {
    let name_len = child.len().saturating_sub(prefix_len);
    name_len == MAX_CHILD_NAME_BYTES || (name_len > 1 && child.ends_with(b"/"))
}

/// Returns a prefix as printable text for a metric label or a log field, with Go's escapes and without quotes.
/// Different prefixes have different labels.
pub fn label(prefix: &[u8]) -> String {
    let quoted = gotext::quote(prefix);
    quoted[1..quoted.len() - 1].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"__retcd/quota//tenants/";
    const VERSION_1: &[u8] = include_bytes!("../tests/fixtures/rule-v1.json");

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let rule = Rule {
            prefix: b"/tenants/".to_vec(),
            max_keys: Some(1000),
            max_bytes: Some(1 << 20),
            write_rate: None,
            each_child: true,
            mode: Mode::Warn,
        };
        assert_eq!((&rule.key()[..], &rule.value()[..]), (KEY, VERSION_1));
        assert_eq!(Rule::decode(KEY, VERSION_1), Ok(rule));
    }

    #[test]
    fn a_write_rate_has_its_own_key_and_leaves_the_other_value_unchanged() {
        const RATE_KEY: &[u8] = b"__retcd/quota/__retcd/quota/write-rate//tenants/";
        const RATE_VERSION_1: &[u8] = include_bytes!("../tests/fixtures/write-rate-v1.json");
        let sizes = Rule::decode(KEY, VERSION_1).unwrap();
        let both = Rule { write_rate: Some(100 << 10), ..sizes.clone() };
        let rate = Rule { max_keys: None, max_bytes: None, ..both.clone() };
        let entry = |key: &[u8], value: &[u8]| Entry { key: key.to_vec(), value: Some(value.to_vec()) };

        assert_eq!(both.entries(), [entry(KEY, VERSION_1), entry(RATE_KEY, RATE_VERSION_1)]);
        assert_eq!(rate.entries()[0].value, None);
        assert_eq!(sizes.entries()[1].value, None);
        assert!(is_rule_key(RATE_KEY));

        assert_eq!(Rule::decode(RATE_KEY, RATE_VERSION_1), Ok(rate.clone()));
        assert_eq!(combine(vec![Rule { mode: Mode::Enforce, ..rate }, sizes]), [both]);

        let error = |value: &[u8]| Rule::decode(RATE_KEY, value).unwrap_err();
        assert_eq!(error(br#"{"version":2}"#), RuleError::UnknownVersion(2));
        assert_eq!(error(br#"{"version":1,"bytes_per_second":0}"#), RuleError::RateTooLow);
        assert!(matches!(error(VERSION_1), RuleError::Malformed(_)));
    }

    #[test]
    fn a_value_saved_by_an_editor_is_read() {
        let value = b"\xef\xbb\xbf{\r\n \"version\": 1,\r\n \"max_keys\": 0, \"mode\": \"Enforce\"\r\n}\r\n";
        let expected = Rule { max_keys: Some(0), ..Rule::default() };
        assert_eq!(Rule::decode(RULE_PREFIX, value), Ok(expected.clone()));
        assert_eq!(Rule::decode(RULE_PREFIX, br#"{"version":1,"max_keys":0}"#), Ok(expected));
    }

    #[test]
    fn unreadable_rules_name_the_cause() {
        let error = |value: &[u8]| Rule::decode(KEY, value).unwrap_err();
        assert_eq!(error(br#"{"version":2,"rate":5}"#), RuleError::UnknownVersion(2));
        assert_eq!(error(br#"{"version":1}"#), RuleError::NoLimit);
        assert_eq!(error(br#"{"version":1,"max_keys":1,"mode":"off"}"#), RuleError::UnknownMode);
        assert_eq!(error(&[b' '; MAX_VALUE_BYTES + 1]), RuleError::ValueTooLong);
        for value in [&b""[..], b"\xff\xfe{\0", br#"{"max_keys":1}"#, br#"{"version":1,"max_keys":-1}"#] {
            assert!(matches!(error(value), RuleError::Malformed(_)), "{value:?}");
        }
        let text = error(br#"{"version":1,"max_keys":1,"max\u001bbytes":1}"#).to_string();
        assert!(text.contains(r"unknown field `max\x1bbytes`"), "{text}");
        let error = |prefix: &[u8]| Rule::decode(&rule_key(prefix), VERSION_1).unwrap_err();
        assert_eq!(error(RULE_PREFIX), RuleError::ReservedPrefix);
        assert_eq!(error(&[b'a'; MAX_PREFIX_BYTES + 1]), RuleError::PrefixTooLong);
    }

    #[test]
    fn children_end_at_the_next_slash() {
        for (prefix, key, child, is_prefix) in [
            ("/t/", "/t/a/x/y", "/t/a/", true),
            ("/t", "/t/a/x/y", "/t/a/", true),
            ("", "/registry/pods/a", "/registry/", true),
            ("/t/", "/t/a", "/t/a", false),
            ("/t/", "/t/", "/t/", false),
            ("/t", "/t/", "/t/", false),
        ] {
            assert_eq!(child_of(prefix.len(), key.as_bytes()), child.as_bytes());
            assert_eq!(child_is_prefix(prefix.len(), child.as_bytes()), is_prefix, "{prefix} {key}");
        }
        let child = child_of(3, &[b'x'; 5000]);
        assert_eq!((child.len(), child_is_prefix(3, child)), (3 + MAX_CHILD_NAME_BYTES, true));
    }

    #[test]
    fn labels_are_printable() {
        assert_eq!(label(b"/a\x1b\xff\\"), r"/a\x1b\xff\\");
    }
}
