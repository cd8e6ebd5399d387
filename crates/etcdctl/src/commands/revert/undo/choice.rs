//! Asks which incident to undo.

use std::collections::BTreeSet;

use etcdutl::offline::history_report::Report;
use history::Revisions;

use crate::commands::revert::write::ask;
use crate::failure::Failure;

const REFUSALS: [&str; 5] = ["", "n", "no", "none", "q"];

#[derive(Debug, PartialEq)]
pub enum Answer {
    /// The numbers of at least one incident.
    Incidents(BTreeSet<usize>),
    Revisions(Revisions),
}

/// Returns `None` if the user has chosen nothing.
pub async fn choose(report: &Report<'_>) -> Result<Option<Answer>, Failure> {
    let incidents = &report.findings.incidents;
    let mut unseen = report.order().into_iter();
    eprintln!("{}", report.coverage());
    if let Some(overview) = report.overview() {
        eprintln!("{overview}");
    }

    loop {
        unseen.by_ref().take(report.page_len()).for_each(|number| eprintln!("{}", report.incident(number)));
        if incidents.len() == 1 {
            let how = incidents[0]
                .wal_entries
                .map_or("pass --deletes-only with other --revisions", |_| "select fewer keys");
            eprintln!("\nTo undo only a part, answer no, and {how}.\n");
            return Ok(Some(Answer::Incidents([1].into())));
        }
        if unseen.len() > 0 {
            eprintln!("\nFurther incidents: {}. To see them, type: more", unseen.len());
        }

        let exact = incidents.iter().find(|incident| incident.wal_entries.is_none());
        let example =
            exact.map(|incident| format!(", or r{} for revisions", incident.revisions)).unwrap_or_default();
        let answer = ask(&format!(
            "\nWhich incident do you want to undo (such as 1 or 1-2 or 1,3{example}; Enter for none)?"
        ))
        .await?;
        match parse(&answer, incidents.len()) {
            Some(chosen) => return Ok(Some(chosen)),
            None if REFUSALS.contains(&&*answer) => return Ok(None),
            None if answer == "more" => {}
            None => eprintln!("Expected numbers or ranges between 1 and {}.", incidents.len()),
        }
    }
}

fn parse(answer: &str, incident_count: usize) -> Option<Answer> {
    if let Some(revisions) = answer.strip_prefix('r') {
        let revisions: Revisions = revisions.parse().ok()?;
        return (revisions.first > 1 && revisions.last < i64::MAX).then_some(Answer::Revisions(revisions));
    }

    let mut numbers = BTreeSet::new();
    for part in answer.split(',') {
        let range: Revisions = part.parse().ok()?;
        let last = usize::try_from(range.last).ok().filter(|last| *last <= incident_count)?;
        numbers.extend(usize::try_from(range.first).ok()?..=last);
    }
    Some(Answer::Incidents(numbers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_selects_incidents_or_revisions() {
        for (answer, numbers) in [("2", &[2][..]), ("1-3", &[1, 2, 3]), ("2 - 3", &[2, 3]), ("3, 1", &[1, 3])]
        {
            assert_eq!(parse(answer, 3), Some(Answer::Incidents(numbers.iter().copied().collect())));
        }
        assert_eq!(parse("r31-35", 3), Some(Answer::Revisions(Revisions { first: 31, last: 35 })));
        for answer in ["", "0", "4", "30-40", "1-", "1,", "1,4", "y", "r", "r1", "r5-"] {
            assert_eq!(parse(answer, 3), None, "{answer}");
        }
    }
}
