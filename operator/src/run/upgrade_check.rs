//! Runs the doctor's checks before a version change.

use doctor::gather::{Access, Plan, REQUEST_TIMEOUT, gather};
use doctor::{Choice, Level, Observed, Report};
use kube::ResourceExt as _;

use super::members::Link;
use crate::api::{EtcdCluster, Release, names};
use crate::plan::World;
use crate::plan::report::Problem;
use crate::plan::versions::minor;

/// The groups of `etcdctl doctor` checks whose findings can make a rolling upgrade unsafe. The connectivity checks are
/// left out, because the operator reaches the members by a different network path than clients do.
const SECTIONS: [&str; 4] = ["members", "data", "space", "versions"];

/// Returns the first problem that must be fixed before the change to `release`.
pub async fn examine(
    cluster: &EtcdCluster,
    world: &World,
    link: &Link,
    release: &Release,
    domain: &str,
) -> Result<(), Problem> {
    let Some(minor) = minor(&release.version) else { return Ok(()) };
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let scheme = if cluster.spec.tls.is_some() { "https" } else { "http" };
    let mut hosts: Vec<_> =
        world.current().map(|member| names::host(&name, &namespace, &member.name)).collect();
    // The short `.svc` host names resolve inside any pod, regardless of the cluster domain. If they do not resolve, the
    // operator probably runs outside Kubernetes, so append the cluster domain.
    if !is_known(hosts.first()).await {
        hosts.iter_mut().for_each(|host| *host = format!("{host}.{domain}"));
    }
    let urls = hosts.iter().map(|host| format!("{scheme}://{host}:{}", names::CLIENT_PORT));
    let mut options = client::Options::new(urls);
    let tls = link.tls();
    if cluster.spec.tls.is_some() {
        options.tls = Some(connector(&tls)?);
    }
    if let Some(password) = link.password() {
        options.credentials = client::Credentials::Password { name: "root".to_owned(), password };
    }
    let choice = checks();
    let plan = Plan { choice: choice.clone(), upgrade_to: Some(format!("3.{minor}")), ..Plan::default() };
    let observed = gather(Access { options, tls, patience: REQUEST_TIMEOUT }, &plan).await;
    let members = world.roster.as_ref().map_or(0, |roster| roster.peers.len());
    judge(&observed, &choice, members, minor)
}

fn checks() -> Choice {
    Choice::new(&SECTIONS.map(str::to_owned), &[]).expect("the doctor has these sections")
}

fn connector(settings: &tls::Settings) -> Result<tls::Connector, Problem> {
    tls::Connector::new(settings, &["h2"], std::sync::Arc::new(|_| {})).map_err(|error| Problem {
        reason: "StepFailed",
        message: format!("Checking the members before the version change failed: {error}"),
    })
}

async fn is_known(host: Option<&String>) -> bool {
    match host {
        Some(host) => tokio::net::lookup_host((host.as_str(), 0)).await.is_ok(),
        None => false,
    }
}

fn judge(observed: &Observed, choice: &Choice, members: usize, minor: u32) -> Result<(), Problem> {
    let report = Report::new(observed, choice);
    let blocked = |text: &str, next: &str| {
        let message = format!("The cluster is not ready for 3.{minor}: {text}. Next: {next}");
        Err(Problem { reason: "UpgradeBlocked", message })
    };
    if let Some(finding) = report.findings.iter().find(|finding| finding.level == Level::Error) {
        return blocked(&finding.text, &finding.next);
    }
    let looked_at = report.members.len();
    if looked_at < members {
        let silent = observed.endpoints.iter().find(|endpoint| endpoint.status.known().is_none());
        let why = silent.map(|endpoint| format!(" ({}: {})", endpoint.url, endpoint.reason()));
        let why = why.unwrap_or_default();
        let text = format!("only {looked_at} of {members} members could be checked{why}");
        return blocked(
            &text,
            "make sure that the operator can resolve the members' DNS names: check the operator's --cluster-domain flag",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchecked_members_block_the_upgrade() {
        let problem = judge(&Observed::default(), &checks(), 3, 7).expect_err("the upgrade is blocked");
        assert!(problem.message.contains("only 0 of 3 members"), "{}", problem.message);
    }

    /// The status used to blame the members' DNS names.
    #[test]
    fn an_unreadable_certificate_is_reported_as_such() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/missing.crt").to_owned();
        let settings = tls::Settings { cert_file: file.clone(), key_file: file, ..tls::Settings::default() };

        let Err(problem) = connector(&settings) else { panic!("the file is missing") };
        assert!(problem.message.contains("missing.crt"), "{}", problem.message);
    }
}
