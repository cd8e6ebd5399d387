//! Prints the findings of `etcdctl doctor` with steps that are valid under the operator.
//!
//! The doctor's own steps stop services, move files and change the member list, so none of them is shown. Its JSON keys and
//! codes are the same in every release of the member image.

use anyhow::Context as _;
use doctor::Section;
use serde::Deserialize;

#[derive(Deserialize)]
struct Report {
    well: bool,
    cluster_writes: Option<Writes>,
    #[serde(default)]
    states: Vec<MemberState>,
    members: Vec<String>,
    findings: Vec<Finding>,
    unseen: Vec<Unchecked>,
}

#[derive(Deserialize)]
struct Writes {
    text: String,
}

#[derive(Deserialize)]
struct MemberState {
    state: String,
    text: String,
}

#[derive(Deserialize)]
struct Unchecked {
    what: String,
    why: String,
}

#[derive(Deserialize)]
struct Finding {
    code: String,
    level: String,
    members: Vec<String>,
    text: String,
    measured: Option<String>,
    limit: Option<String>,
    consequences: Vec<Finding>,
}

/// Formats the output of `etcdctl doctor --write-out=json`.
pub(super) fn render(json: &[u8], cluster: &str) -> anyhow::Result<String> {
    let report: Report = serde_json::from_slice(json).context("cannot read the report of etcdctl doctor")?;

    let mut lines: Vec<_> = report.cluster_writes.into_iter().map(|writes| writes.text).collect();
    let unsound = report.states.iter().filter(|member| member.state != "sound");
    lines.extend(unsound.map(|member| format!("  {}", member.text)));
    lines.push(String::new());

    for finding in &report.findings {
        describe(&mut lines, finding, "");
        lines.push(format!("  next: {}", advice(&finding.code, cluster)));
        lines.push(String::new());
    }
    lines.extend(report.unseen.iter().map(|check| format!("not checked: {}: {}", check.what, check.why)));

    let verdict = match report.findings.len() {
        0 if report.well && report.unseen.is_empty() => "Nothing wrong".to_owned(),
        0 => "No findings, but the check is incomplete".to_owned(),
        count => format!("Findings: {count}"),
    };
    lines.push(format!("Members checked: {}. {verdict}.", report.members.len()));

    // Findings may quote keys, which must not control the terminal.
    Ok(lines.iter().map(|line| line.replace(char::is_control, " ") + "\n").collect())
}

fn describe(lines: &mut Vec<String>, finding: &Finding, prefix: &str) {
    let Finding { level, code, text, .. } = finding;
    let members = if finding.members.is_empty() { String::new() } else { finding.members.join(", ") + ": " };
    lines.push(format!("{prefix}{level} {code}: {members}{text}"));

    if let (Some(measured), Some(limit)) = (&finding.measured, &finding.limit) {
        lines.push(format!("  measured: {measured}; limit: {limit}"));
    }
    for consequence in &finding.consequences {
        describe(lines, consequence, "  hence: ");
    }
}

fn advice(code: &str, cluster: &str) -> String {
    let step = match (code, doctor::cause(code).map(|cause| cause.section())) {
        ("data-differ" | "corrupt", _) => {
            "keep all PVCs, and follow docs/kubernetes/operator-troubleshooting.md#members-hold-different-data"
        }
        ("member-damaged" | "quarantined" | "cannot-restart", _) => {
            return format!("keep the member's pod and PVC, and follow `kubectl etcd status {cluster}`");
        }
        ("disk-full", _) => "raise storage.size",
        ("cpu-starved" | "swapping", _) => "raise pod.resources",
        ("even-voters", _) => "if spec.size is even, raise it by one",
        ("open-to-all", _) => {
            "restrict access with a NetworkPolicy, or give clients passwords and then set spec.auth"
        }
        ("login-wanted", _) => "put the password of root into the Secret that auth.rootSecret names",
        ("never-compacted", _) => {
            "if clients need no old revisions, set auto-compaction-retention in spec.flags"
        }
        ("no-space" | "quota-near" | "growth", _) => {
            "raise storage.size and then quota-backend-bytes in spec.flags, or delete unneeded keys and then discard the \
             history with `etcdctl compaction REVISION` in a member's pod"
        }
        ("alarm-left", _) => {
            "in a member's pod, run `etcdctl alarm disarm` if `etcdctl alarm list` shows only NOSPACE"
        }
        ("holes", _) => "run `etcdctl defrag` in each member's pod, one at a time",
        ("large-prefix" | "prefix-quota-reached" | "prefix-quota-invalid", _) => {
            "compare spec.quotas with `etcdctl quota list` in a member's pod"
        }
        ("clocks-differ", _) => "synchronize the clocks of the nodes",
        (_, Some(Section::Network)) => {
            "check the network, DNS and any NetworkPolicy between the members' pods"
        }
        (_, Some(Section::Disk)) => "check the load on the member's node, and the speed of its storage class",
        (_, Some(Section::Clients)) => "find the responsible clients with `etcdctl top` in a member's pod",
        _ => {
            return format!(
                "follow `kubectl etcd status {cluster}`, and read the members' logs with `kubectl logs`"
            );
        }
    };
    step.to_owned()
}

#[cfg(test)]
mod tests {
    use doctor::{Choice, Observed};

    use super::render;

    #[test]
    fn every_finding_is_shown_without_the_steps_for_unmanaged_members() {
        let steps = ["systemctl stop etcd", "mv DIR DIR.old", "etcdctl member replace"];
        let mut report = doctor::Report::new(&Observed::default(), &Choice::default());

        for cause in doctor::causes() {
            let mut finding =
                doctor::Finding::error(cause.code, "it\x1bfails", steps.join("\n")).of("demo-2");
            finding.consequences.push(finding.clone());
            report.findings = vec![finding];
            let json = doctor::text::json(&report);

            for json in [json.replace(&format!("\"{}\"", cause.code), "\"of-a-later-release\""), json] {
                let text = render(json.as_bytes(), "demo").unwrap();
                assert_eq!(text.matches("demo-2: it fails").count(), 2, "{text}");
                assert!(text.contains("next: ") && !steps.iter().any(|step| text.contains(step)), "{text}");
            }
        }
    }
}
