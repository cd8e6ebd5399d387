//! Asks which incident to undo.

use etcdutl::offline::history_report::Report;
use history::Revisions;

use crate::commands::revert::write::ask;
use crate::failure::Failure;

/// The number of incidents that are shown at a time.
const PAGE: usize = 10;

/// Returns `None` if the user has chosen nothing.
pub async fn choose(report: &Report<'_>) -> Result<Option<Revisions>, Failure> {
    let incidents = Vec::from_iter(report.findings.incidents.iter().map(|incident| incident.revisions));
    let mut unseen = 1..incidents.len() + 1;
    eprintln!("{}", report.coverage());

    loop {
        unseen.by_ref().take(PAGE).for_each(|number| eprintln!("{}", report.incident(number)));
        if let [only] = incidents[..] {
            eprintln!("\nTo undo only a part, answer no, and pass --deletes-only with other --revisions.\n");
            return Ok(Some(only));
        }
        if !unseen.is_empty() {
            eprintln!("\nOlder incidents: {}. To see them, type: more", unseen.len());
        }

        let example = incidents[0];
        let answer = ask(&format!("\nWhich incident do you want to undo (such as 1, 1-2, or r{example} for revisions; Enter for none)?")).await?;
        match parse(&answer, &incidents) {
            Some(revisions) => return Ok(Some(revisions)),
            None if ["", "n", "no", "none", "q"].contains(&&*answer) => return Ok(None),
            None if answer == "more" => {}
            None => eprintln!("Expected a number or a range between 1 and {}.", incidents.len()),
        }
    }
}

/// `incidents` has the newest first.
fn parse(answer: &str, incidents: &[Revisions]) -> Option<Revisions> {
    if let Some(revisions) = answer.strip_prefix('r') {
        return revisions
            .parse()
            .ok()
            .filter(|revisions: &Revisions| revisions.first > 1 && revisions.last < i64::MAX);
    }

    let numbers: Revisions = answer.parse().ok()?;
    let incident = |number: i64| incidents.get(usize::try_from(number - 1).ok()?);
    Some(Revisions { first: incident(numbers.last)?.first, last: incident(numbers.first)?.last })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_selects_incidents_or_revisions() {
        let incidents = ["30-40", "20", "5-9"].map(|text| text.parse().unwrap());
        for (answer, revisions) in [("2", "20"), ("1-3", "5-40"), ("2 - 3", "5-20"), ("r31-35", "31-35")] {
            assert_eq!(parse(answer, &incidents).unwrap().to_string(), revisions);
        }
        for answer in ["", "0", "4", "30-40", "1-", "1,3", "y", "r", "r1", "r5-"] {
            assert_eq!(parse(answer, &incidents), None, "{answer}");
        }
    }
}
