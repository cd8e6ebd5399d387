//! The names of the objects in an archive. The names alone show what can be restored.
//!
//! ```text
//! retcd-backup.json                                           the manifest: which cluster owns the archive
//! lines/<line>.json                                           the origin of a timeline
//! lines/<line>.accepted.json                                  an operator accepted that timeline, see `timeline`
//! full/<time>-r<revision>-i<index>-l<line>.db.zst[.age]       a full backup: the database as of that Raft index
//! log/<level>/<time>-r<revision>-i<first>-<last>-l<line>.log  Raft log entries, see `chunk`
//! marks/<name>.json                                           a named restore point
//! shipper/<line>-<epoch>.json                                 the upload claim, see `claim`
//! shipper/member-<id>.json                                    the backup settings of a member, see `members`
//! ```
//! - A name states the revision, index and time at which its object ends. A listing is therefore enough to find a restore
//!   point, even with the storage provider's own tools.
//! - Numbers are decimal. Times are UTC with milliseconds, and may be only [upper bounds](crate::times). `r0` means
//!   that the revision was not known.
//! - `line` is the number of a *timeline*: one history of Raft entries. A restored cluster begins a new timeline.
//! - Members upload level 0. Each higher level holds merged objects of the lower levels.

use std::fmt;

use types::MemberId;

use crate::Moment;

/// The path of the manifest, which names the cluster that owns the archive.
pub(crate) const MANIFEST: &str = "retcd-backup.json";
/// The maximum length of a mark name.
const LONGEST_MARK: usize = 100;

/// The parsed name of a full backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FullName {
    /// The timeline.
    pub line: u64,
    /// The Raft index of the last entry that the backup includes.
    pub index: u64,
    /// The newest revision in the backup.
    pub revision: i64,
    /// When the backup was taken.
    pub time: Moment,
    /// Whether the backup is encrypted.
    pub encrypted: bool,
}

/// The parsed name of a log object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogName {
    /// The [merge level](crate::merge); 0 for an object as it was uploaded.
    pub level: u8,
    /// The timeline.
    pub line: u64,
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
    /// The revision after the last entry, if it was known.
    pub revision: Option<i64>,
    /// When the last entry was applied.
    pub time: Moment,
}

/// The name of any object in an archive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Name {
    /// The manifest, which names the cluster that owns the archive.
    Manifest,
    /// The record of a timeline's origin.
    Line(u64),
    /// A full backup.
    Full(FullName),
    /// A log object.
    Log(LogName),
    /// A named restore point.
    Mark(MarkName),
    /// A record of the [upload claim](crate::claim).
    Shipper {
        /// The timeline that the claim is for.
        line: u64,
        /// The epoch of the claim. It increases with every takeover, and sometimes while one member keeps the claim.
        epoch: u64,
    },
    /// The record that a user has [accepted](crate::timeline) this timeline.
    Accepted(u64),
    /// The backup [settings](crate::members) of this member.
    Member(MemberId),
}

/// The name of a mark. Only letters, digits, dots, dashes and underscores are allowed, which are safe in object keys
/// and shells.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MarkName(String);

impl MarkName {
    /// Returns `None` if `name` is not a valid mark name.
    pub fn new(name: &str) -> Option<Self> {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        let is_name =
            (1..=LONGEST_MARK).contains(&name.len()) && name.bytes().all(fits) && !name.starts_with('.');
        is_name.then(|| Self(name.to_owned()))
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for MarkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for FullName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, index, revision, time, encrypted } = self;
        let suffix = if *encrypted { ".age" } else { "" };
        write!(f, "full/{}-r{revision}-i{index}-l{line}.db.zst{suffix}", time.stamp())
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { level, line, first, last, revision, time } = self;
        let revision = revision.unwrap_or_default();
        write!(f, "log/{level}/{}-r{revision}-i{first}-{last}-l{line}.log", time.stamp())
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest => f.write_str(MANIFEST),
            Self::Line(line) => write!(f, "lines/{line}.json"),
            Self::Accepted(line) => write!(f, "lines/{line}.accepted.json"),
            Self::Full(name) => name.fmt(f),
            Self::Log(name) => name.fmt(f),
            Self::Mark(name) => write!(f, "marks/{name}.json"),
            Self::Shipper { line, epoch } => write!(f, "shipper/{line}-{epoch}.json"),
            Self::Member(member) => write!(f, "shipper/member-{member}.json"),
        }
    }
}

impl Name {
    /// Parses a path within the archive. Returns `None` for a foreign object.
    pub fn parse(path: &str) -> Option<Self> {
        let name = match path.split_once('/') {
            None if path == MANIFEST => Self::Manifest,
            Some(("lines", rest)) => match rest.strip_suffix(".accepted.json") {
                Some(line) => Self::Accepted(number(line)?),
                None => Self::Line(number(rest.strip_suffix(".json")?)?),
            },
            Some(("full", rest)) => Self::Full(parse_full(rest)?),
            Some(("log", rest)) => Self::Log(parse_log(rest)?),
            Some(("marks", rest)) => Self::Mark(MarkName::new(rest.strip_suffix(".json")?)?),
            Some(("shipper", rest)) => match rest.strip_suffix(".json")?.split_once('-')? {
                ("member", id) => {
                    Self::Member(id.parse().ok().filter(|read: &MemberId| read.to_string() == id)?)
                }
                (line, epoch) => Self::Shipper { line: number(line)?, epoch: number(epoch)? },
            },
            _ => return None,
        };
        Some(name)
    }
}

fn parse_full(name: &str) -> Option<FullName> {
    let (name, encrypted) = match name.strip_suffix(".age") {
        Some(name) => (name, true),
        None => (name, false),
    };
    let mut parts = name.strip_suffix(".db.zst")?.split('-');
    let time = Moment::from_stamp(parts.next()?)?;
    let revision = revision(parts.next()?)?;
    let index = number(parts.next()?.strip_prefix('i')?)?;
    let line = number(parts.next()?.strip_prefix('l')?)?;
    let is_whole = parts.next().is_none() && revision > 0 && index > 0 && line > 0;
    is_whole.then_some(FullName { line, index, revision, time, encrypted })
}

fn parse_log(name: &str) -> Option<LogName> {
    let (level, name) = name.split_once('/')?;
    let level = u8::try_from(number(level)?).ok()?;
    let mut parts = name.strip_suffix(".log")?.split('-');
    let time = Moment::from_stamp(parts.next()?)?;
    let revision = Some(revision(parts.next()?)?).filter(|revision| *revision > 0);
    let first = number(parts.next()?.strip_prefix('i')?)?;
    let last = number(parts.next()?)?;
    let line = number(parts.next()?.strip_prefix('l')?)?;
    let is_whole = parts.next().is_none() && (1..=last).contains(&first) && line > 0;
    is_whole.then_some(LogName { level, line, first, last, revision, time })
}

fn revision(part: &str) -> Option<i64> {
    i64::try_from(number(part.strip_prefix('r')?)?).ok()
}

/// Parses a number in canonical form only, so that a parsed name formats to the same path.
fn number(digits: &str) -> Option<u64> {
    let is_plain =
        digits.bytes().all(|byte| byte.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
    is_plain.then(|| digits.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_what_the_documentation_says() {
        let time = Moment(1_797_751_503_123);
        let full = FullName { line: 1, index: 661_234, revision: 594_482, time, encrypted: true };
        let log = LogName { level: 0, line: 1, first: 661_235, last: 661_301, revision: Some(594_549), time };
        let check = |name: Name, path: &str| {
            assert_eq!(name.to_string(), path);
            assert_eq!(Name::parse(path), Some(name));
        };
        check(Name::Full(full), "full/20261220T072503.123Z-r594482-i661234-l1.db.zst.age");
        check(Name::Log(log), "log/0/20261220T072503.123Z-r594549-i661235-661301-l1.log");
        check(
            Name::Log(LogName { revision: None, ..log }),
            "log/0/20261220T072503.123Z-r0-i661235-661301-l1.log",
        );
        check(Name::Line(2), "lines/2.json");
        check(Name::Accepted(2), "lines/2.accepted.json");
        check(Name::Mark(MarkName::new("before-upgrade_3.7").unwrap()), "marks/before-upgrade_3.7.json");
        check(Name::Shipper { line: 1, epoch: 12 }, "shipper/1-12.json");
        check(Name::Member(MemberId(0xab)), "shipper/member-ab.json");
        check(Name::Manifest, "retcd-backup.json");
    }

    #[test]
    fn foreign_names_are_rejected() {
        for path in [
            "",
            "x",
            "lines/01.json",
            "lines/-1.json",
            "lines/+1.json",
            "lines/99999999999999999999.json",
            "full/20261220T072503.123Z-r1-i0-l1.db.zst",
            "full/20261220T072503.123Z-r1-i2-l1.db.zst.tmp",
            "log/0/20261220T072503.123Z-r1-i3-2-l1.log",
            "log/256/20261220T072503.123Z-r1-i1-2-l1.log",
            "log/0/20261220T072503.123Z-r1-i1-2-l1-l1.log",
            "shipper/member-0AB.json",
            "marks/..json",
            "marks/a/b.json",
            "marks/.json",
        ] {
            assert_eq!(Name::parse(path), None, "{path}");
        }
        assert!(MarkName::new("a b").is_none() && MarkName::new(&"x".repeat(101)).is_none());
    }

    proptest! {
        #[test]
        fn parsed_names_round_trip(path in "(full|log/[0-9]{1,2}|lines|marks)/[a-z0-9TZ.-]{0,50}(\\.db\\.zst|\\.log|\\.json)") {
            if let Some(name) = Name::parse(&path) {
                prop_assert_eq!(name.to_string(), path);
            }
        }
    }
}
