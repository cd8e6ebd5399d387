//! Determines the time zone of the input, and converts a wall-clock time in that zone to an instant.
//!
//! `jiff` does not read abbreviations such as `CET`, which `date` prints.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::fields::Fields;
use super::{ParseError, fixed};

/// Abbreviations that are unambiguous today, with their offsets in minutes east of UTC. `CST`, `CDT`, `IST`, `PST`,
/// `BST` and `AST` are omitted because they have several meanings.
const ABBREVIATIONS: &[(&str, i32)] = &[
    ("WET", 0),
    ("WEST", 60),
    ("CET", 60),
    ("CEST", 120),
    ("EET", 120),
    ("EEST", 180),
    ("MSK", 180),
    ("WAT", 60),
    ("CAT", 120),
    ("SAST", 120),
    ("EAT", 180),
    ("IDT", 180),
    ("PKT", 300),
    ("WIB", 420),
    ("WITA", 480),
    ("WIT", 540),
    ("HKT", 480),
    ("SGT", 480),
    ("JST", 540),
    ("KST", 540),
    ("AWST", 480),
    ("ACST", 570),
    ("ACDT", 630),
    ("AEST", 600),
    ("AEDT", 660),
    ("NZST", 720),
    ("NZDT", 780),
    ("NST", -210),
    ("NDT", -150),
    ("ADT", -180),
    ("EST", -300),
    ("EDT", -240),
    ("MST", -420),
    ("MDT", -360),
    ("PDT", -420),
    ("AKST", -540),
    ("AKDT", -480),
    ("HST", -600),
    ("HDT", -540),
];

/// The time zone in which the input is interpreted.
pub(super) struct Zone<'a> {
    pub rules: TimeZone,
    /// The UTC offset given in the input, if any. The zone's `rules` must yield this offset at the parsed time.
    offset: Option<i32>,
    /// The zone abbreviation given in the input, if it must be checked. The zone's `rules` must yield this abbreviation
    /// at the parsed time.
    abbreviation: Option<&'a str>,
}

/// Chooses the time zone: the one named in the input, else the input's offset, else the local zone.
pub(super) fn choose<'a>(fields: &Fields<'a>, local: &TimeZone) -> Result<Zone<'a>, ParseError> {
    let zone = |rules| Zone { rules, offset: fields.offset, abbreviation: None };
    let Some(name) = fields.zone else {
        return Ok(zone(fields.offset.map_or(Ok(local.clone()), fixed)?));
    };
    if name.contains('/') {
        let unknown =
            |_| ParseError::Unclear(format!("{name} is not a known time zone, such as Europe/Berlin"));
        let named = TimeZone::get(name).map_err(unknown)?;
        // In `…Z[Europe/Berlin]`, the `Z` takes precedence: the time is in UTC, not in the named zone (RFC 9557).
        return Ok(zone(if fields.is_utc { TimeZone::UTC } else { named }));
    }
    let known = ABBREVIATIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    match (known, fields.offset) {
        (Some((_, minutes)), _) => Ok(zone(fixed(*minutes)?)),
        (None, Some(minutes)) => Ok(zone(fixed(minutes)?)),
        // An unknown abbreviation is accepted if the local zone uses it, so that the output of `date` always works.
        (None, None) => Ok(Zone { abbreviation: Some(name), ..zone(local.clone()) }),
    }
}

impl Zone<'_> {
    /// Returns the instant at which clocks in this zone show `civil`. Fails unless there is exactly one.
    pub fn resolve(&self, civil: DateTime) -> Result<Timestamp, ParseError> {
        let offsets = match self.rules.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } => vec![before, after],
            AmbiguousOffset::Gap { .. } => Vec::new(),
        };
        let instant = |offset: &Offset| offset.to_timestamp(civil).map_err(|_| ParseError::Malformed);
        let mut instants = offsets.iter().map(instant).collect::<Result<Vec<_>, _>>()?;
        instants.retain(|instant| {
            let info = self.rules.to_offset_info(*instant);
            self.offset.is_none_or(|minutes| minutes * 60 == info.offset().seconds())
                && self.abbreviation.is_none_or(|name| name.eq_ignore_ascii_case(info.abbreviation()))
        });
        let reason = match (&instants[..], self.abbreviation) {
            ([instant], _) => return Ok(*instant),
            ([first, second], _) => {
                format!("this time occurs twice when daylight saving time ends: write {first} or {second}")
            }
            (_, Some(name)) => format!(
                "the time zone {name} is ambiguous or unknown: replace it with an offset such as -06:00, or a name such as \
                 America/Chicago"
            ),
            _ if offsets.is_empty() => {
                "this time is skipped when daylight saving time begins: write it in UTC".to_owned()
            }
            _ => "the UTC offset does not match the time zone: give only one".to_owned(),
        };
        Err(ParseError::Unclear(reason))
    }
}
