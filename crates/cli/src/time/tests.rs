use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

/// Reads `text` in `zone` at noon UTC on Sunday, 20 December 2026.
fn read_in(zone: &str, text: &str) -> String {
    let now = "2026-12-20T12:00:00Z".parse::<Timestamp>().unwrap().in_tz(zone).unwrap();
    match read(text, &now, None) {
        Ok(time) => time.to_string(),
        Err(ParseError::Malformed) => "malformed".to_owned(),
        Err(ParseError::Unclear(reason)) => reason,
    }
}

#[test]
fn an_invalid_time_comes_with_advice() {
    assert_eq!(millis("1970-01-01T00:00:01.5Z"), Ok(1500));
    for text in ["soon", "1969-12-31T23:59:59Z"] {
        assert_eq!(millis(text), Err(format!("{text}: {FORMS}")));
    }
}

#[test]
fn a_zone_in_the_text_is_honoured() {
    for text in [
        "11:42:07+02:00",
        "09:42:07Z",
        "09:42:07 UTC",
        "10:42:07 Europe/Berlin",
        "2026-12-20T09:42:07Z",
        "2026-12-20t09:42:07z",
        " '2026-12-20T09:42:07Z'\r\n",
        "2026-12-20T10:42:07+0100",
        "2026-12-20T10:42:07,000000000+01:00",
        "2026-12-20 10:42:07+01",
        "2026-12-20 15:12:07 +05:30",
        "2026-12-20T10:42:07[Europe/Berlin]",
        "2026-12-20T10:42:07+01:00[Europe/Berlin]",
        "2026-12-20T09:42:07Z[Europe/Berlin]",
        "2026-12-20 03:42:07 -0600 CST",
        "Sun 2026-12-20 10:42:07 CET",
        "Sun Dec 20 09:42:07 UTC 2026",
        "Sun Dec 20 04:42:07 AM EST 2026",
        "Sun Dec 20 06:42:07 -03 2026",
        "Sun 20 Dec 2026 06:42:07 PM JST",
        "Sunday 20 December 2026 06:42:07 PM JST",
        "Sunday, 20 December, 2026 09:42:07 AM UTC",
        "Sunday, December 20, 2026 PM05:42:07 HKT",
        "Sun Dec 20 10:42:07 2026 +0100",
        "Sun 20 Dec 09:42:07 GMT 2026",
        "2026-12-20 09:42:07.000 +0000 UTC",
        "Sun, 20 Dec 2026 09:42:07 GMT",
        "20261220T094207Z",
        "20261220T094207.000Z",
        "@1797759727",
        "1797759727",
        "1797759727.000",
        "1797759727000",
        "1797759727000000000",
    ] {
        for zone in ["UTC", "Asia/Kathmandu"] {
            assert_eq!(read_in(zone, text), "2026-12-20T09:42:07Z", "{text} in {zone}");
        }
    }
    assert_eq!(read_in("UTC", "2026-12-20T09:42:07.25+01:00"), "2026-12-20T08:42:07.25Z");
}

#[test]
fn a_time_without_a_zone_is_local() {
    for text in [
        "10:42:07",
        "2026-12-20 10:42:07",
        "2026-12-20 10:42:07,000",
        "2026/12/20 10:42:07",
        "20.12.2026 10:42:07",
        "Dec 20 10:42:07",
    ] {
        assert_eq!(read_in("Europe/Berlin", text), "2026-12-20T09:42:07Z", "{text}");
    }
    assert_eq!(read_in("Europe/Berlin", "2026-12-19"), "2026-12-18T23:00:00Z");
    assert_eq!(read_in("UTC", "12:05 am"), "2026-12-20T00:05:00Z");
    let now = Zoned::now();
    assert!(matches!(read("10:42", &now, Some("Mars")), Err(ParseError::Unclear(_))));
    assert!(read("10:42Z", &now, Some("Mars")).is_ok());
}

#[test]
fn a_missing_date_is_the_most_recent_one() {
    assert_eq!(read_in("Europe/Berlin", "13:01"), "2026-12-19T12:01:00Z");
    assert_eq!(read_in("UTC", "00:30+13:00"), "2026-12-20T11:30:00Z", "it is the next day there");
    assert_eq!(read_in("UTC", "Dec 31 23:00:00"), "2025-12-31T23:00:00Z");
}

#[test]
fn an_abbreviation_with_several_meanings_must_be_the_local_one() {
    let text = "Sun Dec 20 03:42:07 CST 2026";
    assert_eq!(read_in("America/Chicago", text), "2026-12-20T09:42:07Z");
    assert_eq!(read_in("Asia/Shanghai", text), "2026-12-19T19:42:07Z");
    assert!(read_in("UTC", text).starts_with("the time zone CST is ambiguous or unknown"));
    assert_eq!(read_in("Europe/London", "2026-10-25 01:30 BST"), "2026-10-25T00:30:00Z");
}

#[test]
fn a_relative_time_counts_back_from_now() {
    for (text, expected) in [
        ("5 minutes ago", "2026-12-20T11:55:00Z"),
        ("'1h30m ago'", "2026-12-20T10:30:00Z"),
        ("2 Days Ago", "2026-12-18T12:00:00Z"),
    ] {
        assert_eq!(read_in("Europe/Berlin", text), expected, "{text}");
        assert!(is_relative(text), "{text}");
    }

    for text in ["5 minutes", "5 ago", "-5m ago", "10:42:07 ago"] {
        assert!(millis(text).is_err() && !is_relative(text), "{text}");
    }
}

#[test]
fn an_unclear_time_is_refused() {
    for (text, reason) in [
        ("2026-10-25 02:30", "write 2026-10-25T00:30:00Z or 2026-10-25T01:30:00Z"),
        ("2026-03-29 02:30", "skipped when daylight saving time begins"),
        ("10:42 IST", "IST is ambiguous"),
        ("10:42 Europe/Atlantis", "not a known time zone"),
        ("2026-12-20T10:42:07+05:00[Europe/Berlin]", "does not match the time zone"),
        ("2026-12-20 10:42:07 +0500 CET", "does not match the time zone"),
        ("Mon Dec 20 09:42:07 UTC 2026", "2026-12-20 is a Sunday"),
    ] {
        let found = read_in("Europe/Berlin", text);
        assert!(found.contains(reason), "{text}: {found}");
    }
    for text in [
        "",
        "yesterday",
        "1042",
        "594482",
        "2026122010",
        "26-12-20 10:42",
        "11/12/2026 10:42",
        "2026-02-30",
        "25:00",
        "13:00 PM",
        "10:4",
        "10:42 10:43",
        "10:42+02:00 UTC",
        "10:42+01+02",
        "10:42+25",
        "2026-12-20T10-04",
        "Dec 20",
        "@",
        "10:42\u{e9}",
    ] {
        assert_eq!(read_in("Europe/Berlin", text), "malformed", "{text}");
    }
}

/// `jiff` alone would read the mistyped ones.
#[test]
fn a_mistyped_time_or_another_format_is_refused_with_the_accepted_ones() {
    let mistyped = ["10:42:7", "2026-12-110:42", "2026122T094207Z", "2.12.-2026 10:42", "10:42+010030"];
    let others = [
        "2026-12-20-1042",
        "Dec 20 2026",
        "10:42 +0100 Dec",
        "2026-12-20 11:42:07 UTC+2",
        "2026-12-20 09:42:07 +0000 UTC m=+0.000123",
        "2026-12-20 12:42:07 +0300 +03",
        "Sun Dec 20 2026 10:42:07 GMT+0100 (Central European Standard Time)",
        "December 20, 2026, 10:42:07 (UTC+01:00)",
        "[20/Dec/2026:10:42:07 +0100]",
        "2026-12-20T09-42-07Z",
        "2026-12-20_10:42:07",
        "12/20/2026, 10:42:07\u{202f}AM",
        "20/12/2026 10:42:07",
        "I1220 10:42:07.000000",
        "20261220104207",
        "20261220-104207F",
    ];

    for text in mistyped.into_iter().chain(others) {
        assert_eq!(millis(text), Err(format!("{text}: {FORMS}")));
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(7), ..Config::default() })]

    #[test]
    fn a_printed_time_is_read_back(second in 1_000_000_000..2_000_000_000_i64, quarters in -48..=56_i32) {
        let time = Timestamp::from_second(second).unwrap();
        let zoned = time.to_zoned(fixed(quarters * 15).unwrap());
        for format in ["%FT%T%:z", "%a, %d %b %Y %T %z", "%a %b %e %I:%M:%S %p %z %Y", "%a %e %b %T %:z %Y", "%Y%m%dT%H%M%S%z", "%s"] {
            let text = zoned.strftime(format).to_string();
            prop_assert_eq!(read_in("America/Lima", &text), time.to_string(), "{}", text);
        }
    }

    /// However the input is interpreted, a second offset must never replace the first.
    #[test]
    fn no_offset_is_dropped(text in "([0-9]{1,4}|[0-9]{6,20}|[-+:/.,@ TZI\u{2212}\u{e9}]|Dec|Sun|PM|CET|10:42|2026-12-20){0,8}") {
        prop_assert!(!read_in("UTC", &text).is_empty());
        let found = read_in("UTC", &format!("{text} +01:00 +02:00"));
        prop_assert!(found.parse::<Timestamp>().is_err(), "{}", found);
    }
}
