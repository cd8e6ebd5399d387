//! Formats reports, `--list`, `--explain` and the manual page.

use std::fmt::Write as _;

pub(crate) use cli::text::printable as plain;
pub(crate) use gotext::counted;

use crate::cause::{Cause, Depth, Section};
use crate::finding::{Finding, Level};
use crate::observed::Observed;
use crate::report::Report;
use crate::state::State;
use cli::text::printable_json;

/// Formats a report as text: whether the cluster accepts writes, one block per root cause, then a summary.
pub fn report(report: &Report) -> String {
    let mut out = String::new();
    if let Some(writes) = &report.cluster_writes {
        let _ = writeln!(out, "{}", writes.text);
        for member in report.states.iter().filter(|member| member.state != State::Sound) {
            let _ = writeln!(out, "  {}", plain(&member.text));
        }
        out.push('\n');
    }

    for finding in &report.findings {
        block(&mut out, finding);
    }
    for unseen in &report.unseen {
        let _ = writeln!(out, "not checked: {}: {}", plain(&unseen.what), plain(&unseen.why));
    }
    if !report.unseen.is_empty() {
        out.push('\n');
    }
    out.extend(report.sizes.iter().map(ToString::to_string));
    out.extend(report.writes.iter().map(ToString::to_string));
    out + &verdict(report)
}

fn block(out: &mut String, finding: &Finding) {
    let _ = writeln!(out, "{} {}: {}", level(finding.worst()), finding.cause.code, sentence(finding));
    if let (Some(measured), Some(limit)) = (&finding.measured, &finding.limit) {
        let _ = writeln!(out, "  measured: {}; limit: {limit}", plain(measured));
    }
    for (index, command) in finding.next.lines().enumerate() {
        let _ = writeln!(out, "  {:<9} {}", if index == 0 { "next:" } else { "" }, plain(command));
    }
    for below in finding.all().into_iter().skip(1) {
        let measured = below.measured.as_ref();
        let measured = measured.map(|measured| format!(" ({})", plain(measured))).unwrap_or_default();
        let _ = writeln!(out, "  hence:    {}: {}{measured}", below.cause.code, sentence(below));
    }
    out.push('\n');
}

fn level(level: Level) -> &'static str {
    match level {
        Level::Warning => "warning",
        Level::Error => "ERROR",
    }
}

pub(crate) fn sentence(finding: &Finding) -> String {
    match finding.members.as_slice() {
        [] => plain(&finding.text),
        members => plain(&format!("{}: {}", members.join(", "), finding.text)),
    }
}

fn verdict(report: &Report) -> String {
    let count = |count: usize, what: &str| counted(count as u64, what);
    let members = count(report.members.len(), "member");
    // Count only the top-level findings. Their consequences are printed under them and are not counted separately.
    let blocks = |level: Level| report.findings.iter().filter(|finding| finding.worst() == level).count();
    match report.findings.first() {
        None if report.members.is_empty() => "No member could be checked.\n".to_owned(),
        None if !report.well || !report.unseen.is_empty() => {
            format!("{members} checked, no findings, but the check is incomplete.\n")
        }
        None => format!("{members} checked, nothing wrong.\n"),
        Some(first) => format!(
            "{members} checked, {}, {}. Details on the first finding: etcdctl doctor --explain {}\n",
            count(blocks(Level::Error), "error"),
            count(blocks(Level::Warning), "warning"),
            first.cause.code
        ),
    }
}

/// Formats a report as one line of JSON.
pub fn json(report: &Report) -> String {
    printable_json(serde_json::to_string(report).expect("a report can be serialized")) + "\n"
}

/// Formats a report and all its observations as JSON.
pub fn bundle(report: &Report, observed: &Observed) -> String {
    let whole = serde_json::json!({ "report": report, "observed": observed });
    serde_json::to_string(&whole).expect("a bundle can be serialized") + "\n"
}

/// Lists all causes by section, one per line.
pub fn list() -> String {
    let mut out = String::new();
    for section in Section::ALL {
        let _ = writeln!(out, "{}", section.name());
        for cause in section.causes() {
            let _ = writeln!(out, "  {:<22} {}", cause.code, cause.title);
        }
    }
    out
}

/// Formats the manual's entry for a cause as plain text.
pub fn explain(cause: &Cause) -> String {
    let brings = match cause.brings {
        [] => String::new(),
        codes => format!("\nCan cause: {}\n", codes.join(", ")),
    };
    let Cause { code, title, about, remedy, .. } = cause;
    let needs = requirement(cause.depth);
    without_backticks(&format!(
        "{code}: {title}\n\n{about}\n\nWhat to do: {remedy}\n\nThis check needs {needs}.\n{brings}"
    ))
}

/// Removes Markdown's backticks. Code spans of several words are put in quotes instead.
fn without_backticks(text: &str) -> String {
    let part = |(index, part): (usize, &str)| match index % 2 == 1 && part.contains(' ') {
        true => format!("\"{part}\""),
        false => part.to_owned(),
    };
    text.split('`').enumerate().map(part).collect()
}

fn requirement(depth: Depth) -> String {
    match depth {
        Depth::Port => "access to the client port".to_owned(),
        Depth::Metrics => "`/metrics` on the client port".to_owned(),
        Depth::Host => "`--host`, on the member's machine".to_owned(),
        Depth::Flag(flag) => format!("`{flag}`"),
        Depth::Files => "the data directory of a stopped member, given to `etcdutl doctor`".to_owned(),
    }
}

/// The codes whose remedy is a section of the manual, each with its path under `docs/`. `--explain` prints the remedy itself.
const RUNBOOKS: [(&str, &str); 10] = [
    ("catching-up", "operate/membership.md#if-the-database-is-large"),
    ("corrupt", "recover/disaster-recovery.md#members-hold-different-data"),
    ("data-differ", "recover/disaster-recovery.md#members-hold-different-data"),
    ("files-newest", "recover/disaster-recovery.md#quorum-is-lost"),
    ("large-prefix", "operate/quotas.md"),
    ("member-damaged", "recover/damaged-data.md#if-the-member-does-not-repair-itself"),
    ("never-compacted", "operate/space.md#compact-history"),
    ("no-space", "recover/full-volume.md#recover-from-nospace"),
    ("open-to-all", "operate/security.md#hardening-checklist"),
    ("quarantined", "recover/damaged-data.md#what-you-see-and-what-to-do"),
];

/// Generates `docs/doctor.md`: the usage guide in `manual.md`, and an entry for each code.
pub fn manual() -> String {
    let mut out =
        "<!-- Generated from crates/doctor/src. Do not edit; run `cargo xtask generate` instead. -->\n\n"
            .to_owned();
    out.push_str(include_str!("manual.md"));
    for section in Section::ALL {
        let _ = write!(out, "\n## {}\n", capital(section.name()));
        for Cause { code, title, depth, about, remedy, brings } in section.causes() {
            let title = capital(title);
            let remedy = match RUNBOOKS.iter().find(|(known, _)| known == code) {
                Some((_, path)) => format!("Follow [the runbook]({path})."),
                None => (*remedy).to_owned(),
            };
            let _ = write!(out, "\n### {code}\n\n**{title}.** {about}\n\n**What to do:** {remedy}\n");

            // The introduction says that checks use the client port.
            let mut notes = match depth {
                Depth::Port => Vec::new(),
                Depth::Metrics => vec!["This check needs `/metrics`.".to_owned()],
                _ => vec![format!("This check needs {}.", requirement(*depth))],
            };
            if !brings.is_empty() {
                let links: Vec<_> = brings.iter().map(|code| format!("[{code}](#{code})")).collect();
                notes.push(format!("Possible consequences: {}.", links.join(", ")));
            }
            if !notes.is_empty() {
                let _ = write!(out, "\n{}\n", notes.join(" "));
            }
        }
    }
    out
}

fn capital(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().map(|first| first.to_uppercase().chain(characters).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{Key, KeySize, KeyWrites, PrefixSize, Sizes, Writes};
    use crate::observed::Seen;
    use crate::report::Choice;

    #[test]
    fn the_manual_says_what_the_program_says() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/doctor.md");
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            written == manual(),
            "docs/doctor.md is out of date; run: cargo run -p doctor --example manual > docs/doctor.md"
        );
    }

    #[test]
    fn a_report_in_words() {
        let consequence =
            Finding::warning("holes", "most is empty", "").of("m1").measured("1 of 3 in use", "50 %");
        let next = "etcdctl compaction 9\netcdctl alarm disarm";
        let mut finding = Finding::error("no-space", "writes are refused\n", next).of("m1");
        finding.consequences.push(consequence);
        let unseen =
            vec![crate::report::Unseen { what: "this machine".into(), why: "no member runs here".into() }];
        let well = Report {
            well: true,
            cluster_writes: None,
            states: Vec::new(),
            members: vec!["m1".to_owned()],
            findings: Vec::new(),
            unseen: Vec::new(),
            sizes: None,
            writes: None,
        };
        let sick = Report { well: false, findings: vec![finding], unseen, ..well.clone() };
        let expected = "ERROR no-space: m1: writes are refused\\n\n  next:     etcdctl compaction 9\n            \
                        etcdctl alarm disarm\n  hence:    holes: m1: most is empty (1 of 3 in use)\n\n\
                        not checked: this machine: no member runs here\n\n\
                        1 member checked, 1 error, 0 warnings. Details on the first finding: etcdctl doctor --explain no-space\n";
        assert_eq!(report(&sick), expected);
        assert_eq!(report(&well), "1 member checked, nothing wrong.\n");
        let alone = Report { well: false, ..well };
        let expected = "1 member checked, no findings, but the check is incomplete.\n";
        assert_eq!(report(&alone), expected);
    }

    #[test]
    fn keys_are_listed_though_nothing_is_wrong() {
        let key = |key: &[u8]| Key(key.to_vec());
        let few = PrefixSize { prefix: key(b"a/"), keys: 1, bytes: 200_000 };
        let many = PrefixSize { prefix: key(b"b/"), keys: 12, bytes: 500 };
        let sizes = Sizes {
            keys: 13,
            bytes: 200_100,
            largest: vec![
                KeySize { key: key(b"a/\n\xff"), bytes: 200_000 },
                KeySize { key: key(b"b/1"), bytes: 90 },
            ],
            heaviest_prefixes: vec![few.clone(), many.clone()],
            fullest_prefixes: vec![many, few],
        };
        let hottest = vec![KeyWrites { key: key(b"b/1"), writes: 15, part: 0.75 }];
        let writes = Writes { seconds: 5.01, writes: 20, hottest };
        let seen = Observed { sizes: Seen::Known(sizes), writes: Seen::Known(writes), ..Observed::default() };
        let expected = r#"largest keys (of 13 keys, 200 kB in total):
  200 kB  "a/\n\xff"
    90 B  "b/1"

prefixes with the most bytes:
  200 kB    1 key  "a/"
   500 B  12 keys  "b/"

prefixes with the most keys:
   500 B  12 keys  "b/"
  200 kB    1 key  "a/"

most written keys (of 20 writes in 5 s):
  75 %  15 writes  "b/1"

No member could be checked.
"#;
        assert_eq!(report(&Report::new(&seen, &Choice::default())), expected);
    }
}
