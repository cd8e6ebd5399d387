//! Orders findings so that the most urgent root cause comes first.
//!
//! Identical findings of several members are merged. A finding that another one can cause, according to
//! [`Cause::brings`], is nested under it. Errors come before warnings, and a finding counts as an error if one of its
//! consequences is an error. Otherwise the order of the sections is kept.

use crate::cause::{Cause, Section, cause};
use crate::finding::Finding;
use crate::judge::reach::NO_LOGIN;
use crate::metrics::SINCE_START;

pub fn rank(findings: Vec<Finding>) -> Vec<Finding> {
    let merged = merge(findings);
    let parents: Vec<_> = (0..merged.len()).map(|child| parent(&merged, child)).collect();
    let mut slots: Vec<_> = merged.into_iter().map(Some).collect();
    let mut roots = collect(&mut slots, &parents, None);
    // The sort is stable, so it keeps the order of the sections.
    roots.sort_by_key(|finding| std::cmp::Reverse(finding.worst()));
    roots
}

/// Merges findings that report the same fault on several members.
fn merge(findings: Vec<Finding>) -> Vec<Finding> {
    let mut groups: Vec<Vec<Finding>> = Vec::new();
    for finding in findings {
        let is_same = |other: &Finding| {
            (other.cause.code, &other.text) == (finding.cause.code, &finding.text)
                && !finding.members.is_empty()
        };
        match groups.iter_mut().find(|group| is_same(&group[0])) {
            Some(group) => group.push(finding),
            None => groups.push(vec![finding]),
        }
    }
    groups.into_iter().filter_map(merge_group).collect()
}

fn merge_group(group: Vec<Finding>) -> Option<Finding> {
    let measured = measurements(&group);
    let merged = group.into_iter().reduce(|mut same, finding| {
        same.level = same.level.max(finding.level);
        // Merge the recommended commands too, without duplicates, because they may differ from member to member.
        for line in finding.next.lines().filter(|line| !line.is_empty()) {
            if !same.next.lines().any(|known| known == line) {
                same.next += &format!("\n{line}");
            }
        }
        for member in finding.members {
            if !same.members.contains(&member) {
                same.members.push(member);
            }
        }
        same
    })?;
    Some(Finding { measured, ..merged })
}

/// Returns the value that all findings share, or else each value with its member.
fn measurements(group: &[Finding]) -> Option<String> {
    let values: Vec<_> =
        group.iter().filter_map(|finding| Some((finding.measured.as_deref()?, &finding.members))).collect();
    let (first, _) = values.first()?;
    if values.iter().all(|(value, _)| value == first) {
        return Some((*first).to_owned());
    }

    let shares_period = values.iter().all(|(value, _)| value.ends_with(SINCE_START));
    let period = if shares_period { SINCE_START } else { "" };
    let each: Vec<_> = values
        .iter()
        .map(|(value, members)| {
            format!("{} on {}", &value[..value.len() - period.len()], members.join(" and "))
        })
        .collect();
    Some(each.join(", ") + if shares_period { ", since each started" } else { "" })
}

/// Returns the index of the finding that best explains `findings[child]`. If several could have caused it, a direct
/// cause is preferred to an indirect one, and then a cause on the same member.
fn parent(findings: &[Finding], child: usize) -> Option<usize> {
    let finding = &findings[child];
    let fits = |other: &&(usize, &Finding)| leads(other.1.cause, finding.cause) && concerns(other.1, finding);
    let others = findings.iter().enumerate().collect::<Vec<_>>();
    let rate = |other: &&(usize, &Finding)| {
        let direct = other.1.cause.brings.contains(&finding.cause.code);
        (direct, shares_member(other.1, finding), std::cmp::Reverse(other.0))
    };
    others.iter().filter(fits).max_by_key(rate).map(|(index, _)| *index)
}

fn leads(from: &Cause, to: &Cause) -> bool {
    from.brings.iter().any(|code| *code == to.code || cause(code).is_some_and(|next| leads(next, to)))
}

fn shares_member(one: &Finding, other: &Finding) -> bool {
    one.members.iter().any(|member| other.members.contains(member))
}

/// Returns whether a cause can explain a consequence, given the members they affect. Some effects are local: a slow
/// disk causes leader changes for all members, but slow commits only on its own member.
fn concerns(cause: &Finding, consequence: &Finding) -> bool {
    // An unreachable endpoint is in no member list. It can be a member only if no login was possible to read that list.
    if cause.cause.code == "unreachable" {
        return consequence.cause.code == "no-leader" && consequence.text.contains(NO_LOGIN);
    }

    let own = [Section::Reach, Section::Certificates, Section::Members, Section::Disk];
    let of_nobody = cause.members.is_empty() || consequence.members.is_empty();
    let is_own = own.contains(&consequence.cause.section()) || consequence.cause.code == "member-unreached";
    of_nobody || shares_member(cause, consequence) || !is_own
}

fn collect(slots: &mut [Option<Finding>], parents: &[Option<usize>], below: Option<usize>) -> Vec<Finding> {
    let indexes: Vec<_> = (0..parents.len()).filter(|child| parents[*child] == below).collect();
    let take = |index: usize| {
        let mut finding = slots[index].take()?;
        finding.consequences = collect(slots, parents, Some(index));
        Some(finding)
    };
    indexes.into_iter().filter_map(take).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(findings: Vec<Finding>, expected: &str) {
        fn write(findings: &[Finding], out: &mut String) {
            for finding in findings {
                out.push_str(&format!("{}({})", finding.cause.code, finding.members.join(",")));
                if !finding.consequences.is_empty() {
                    out.push('[');
                    write(&finding.consequences, out);
                    out.push(']');
                }
                out.push(' ');
            }
        }
        let mut text = String::new();
        write(&rank(findings), &mut text);
        assert_eq!(text.replace(" ]", "]").trim_end(), expected);
    }

    #[test]
    fn causes_come_first_with_what_they_brought_about() {
        let warning = |code: &str, member: &str| Finding::warning(code, code, "").of(member);
        let error = |code: &str, member: &str| Finding::error(code, code, "").of(member);
        // The advice for a full database must not be hidden under a warning.
        check(
            vec![warning("never-compacted", "a"), error("no-space", "a")],
            "no-space(a) never-compacted(a)",
        );
        check(vec![], "");
        check(
            vec![warning("leader-changes", "a"), warning("slow-sync", "b"), warning("slow-calls", "c")],
            "slow-sync(b)[leader-changes(a)[slow-calls(c)]]",
        );
        // A slow disk on one member does not explain a slow disk on another.
        check(vec![warning("slow-sync", "a"), warning("slow-commit", "b")], "slow-sync(a) slow-commit(b)");
        // A warning with an error as its consequence sorts as an error. Identical findings are merged.
        check(
            vec![
                warning("even-voters", "x"),
                warning("slow-sync", "a"),
                warning("slow-sync", "b"),
                error("failed-calls", "b"),
            ],
            "slow-sync(a,b)[failed-calls(b)] even-voters(x)",
        );
    }

    #[test]
    fn merged_measurements_name_their_members() {
        for (values, expected) in [
            (
                ["381 ms since it started", "380 ms since it started"],
                "381 ms on a, 380 ms on b, since each started",
            ),
            (["381 ms", "380 ms since it started"], "381 ms on a, 380 ms since it started on b"),
            (["381 ms", "381 ms"], "381 ms"),
        ] {
            let finding = |(member, value)| {
                Finding::warning("slow-sync", "slow", "").of(member).measured(value, "10 ms")
            };
            let ranked = rank(["a", "b"].into_iter().zip(values).map(finding).collect());
            assert_eq!(ranked[0].measured.as_deref(), Some(expected));
        }
    }
}
