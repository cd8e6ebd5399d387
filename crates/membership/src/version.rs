//! The cluster version and the downgrade job.
//!
//! The leader proposes the lowest server version among all members as the cluster version. The cluster version only
//! increases, unless a downgrade job lowers it by one minor version.
//!
//! **Source**: etcd `server/etcdserver/version/{monitor,downgrade}.go`.

use gotext::json_writer::Object as ObjectWriter;
use types::Version;

use crate::json::{JsonError, Object};

/// The state of the downgrade job, stored under `downgrade` in the `cluster` bucket. A finished or cancelled job is
/// stored as the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DowngradeInfo {
    /// The target version as `X.Y.0`, or empty if there is no job.
    pub target_version: String,
    /// Whether a downgrade is in progress.
    pub enabled: bool,
}

impl DowngradeInfo {
    /// Encodes the job as the JSON that is stored.
    pub fn to_json(&self) -> String {
        ObjectWriter::new().text("target-version", &self.target_version).raw("enabled", self.enabled).end()
    }

    /// Parses the stored JSON.
    pub fn from_json(json: &[u8]) -> Result<Self, JsonError> {
        let object = Object::parse(json)?;
        Ok(Self { target_version: object.string("target-version")?, enabled: object.bool("enabled")? })
    }

    /// Returns the target version if a downgrade is in progress.
    pub fn target(&self) -> Option<Version> {
        if self.enabled { self.target_version.parse().ok() } else { None }
    }
}

/// The downgrade target is invalid. It must be exactly one minor version below both the cluster version and the lowest
/// server version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid downgrade target")]
pub struct InvalidDowngrade;

/// Returns the only version to which a cluster at `version` can be downgraded.
pub fn allowed_downgrade_target(version: Version) -> Option<Version> {
    Some(Version::new(version.major, version.minor.checked_sub(1)?, 0))
}

/// Returns whether a server must refuse to run because it is older than the cluster version. etcd reports this as
/// `invalid downgrade; server version is lower than determined cluster version`.
pub fn is_server_too_old(server: Version, cluster: Option<Version>) -> bool {
    cluster.is_some_and(|cluster| server.without_patch() < cluster)
}

/// Returns the cluster version that the leader should propose, or `None` if it should not change. `servers` holds the
/// server version of each member, or `None` where that is unknown.
pub(crate) fn next_cluster_version(
    current: Option<Version>,
    downgrade: &DowngradeInfo,
    servers: impl IntoIterator<Item = Option<Version>>,
) -> Result<Option<Version>, InvalidDowngrade> {
    let lowest = servers.into_iter().collect::<Option<Vec<_>>>().and_then(|all| all.into_iter().min());
    let (current, lowest) = match (current, lowest) {
        (None, lowest) => return Ok(Some(lowest.unwrap_or(Version::new(3, 0, 0)).without_patch())),
        (Some(_), None) => return Ok(None),
        (Some(current), Some(lowest)) => (current, lowest.without_patch()),
    };
    if downgrade.enabled {
        let target = downgrade.target().ok_or(InvalidDowngrade)?;
        if target == current {
            return Ok(None);
        }
        let from_both = [current, lowest].map(allowed_downgrade_target);
        return if from_both == [Some(target); 2] { Ok(Some(target)) } else { Err(InvalidDowngrade) };
    }
    let rises = current.major == lowest.major && current.without_patch() < lowest;
    Ok(rises.then_some(lowest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v(text: &str) -> Version {
        text.parse().unwrap()
    }

    #[test]
    fn the_job_has_upstreams_json() {
        let job = DowngradeInfo { target_version: "3.6.0".to_owned(), enabled: true };
        assert_eq!(job.to_json(), r#"{"target-version":"3.6.0","enabled":true}"#);
        assert_eq!(DowngradeInfo::default().to_json(), r#"{"target-version":"","enabled":false}"#);
        assert_eq!(DowngradeInfo::from_json(job.to_json().as_bytes()).unwrap(), job);
        assert_eq!(job.target(), Some(v("3.6.0")));
        assert_eq!(DowngradeInfo::default().target(), None);
    }

    #[test]
    fn the_cluster_version_follows_the_oldest_server() {
        let idle = DowngradeInfo::default();
        let next = |current: Option<&str>, servers: &[Option<&str>]| {
            let servers = servers.iter().map(|server| server.map(v));
            next_cluster_version(current.map(v), &idle, servers).unwrap().map(|version| version.to_string())
        };
        assert_eq!(next(None, &[Some("3.7.1"), Some("3.6.14")]).as_deref(), Some("3.6.0"));
        assert_eq!(next(None, &[Some("3.7.1"), None]).as_deref(), Some("3.0.0"));
        assert_eq!(next(Some("3.5.0"), &[Some("3.7.1"), Some("3.6.14")]).as_deref(), Some("3.6.0"));
        assert_eq!(next(Some("3.5.0"), &[Some("3.7.1"), None]), None);
        assert_eq!(next(Some("3.7.0"), &[Some("3.6.14")]), None);
        assert_eq!(next(Some("3.7.0"), &[Some("3.7.1")]), None);
    }

    #[test]
    fn a_downgrade_goes_one_minor_down() {
        let job = |target: &str| DowngradeInfo { target_version: target.to_owned(), enabled: true };
        let next = |current: &str, target: &str, servers: &[&str]| {
            next_cluster_version(Some(v(current)), &job(target), servers.iter().map(|server| Some(v(server))))
        };
        assert_eq!(next("3.7.0", "3.6.0", &["3.7.1"]), Ok(Some(v("3.6.0"))));
        assert_eq!(next("3.6.0", "3.6.0", &["3.7.1", "3.6.14"]), Ok(None));
        assert_eq!(next("3.7.0", "3.5.0", &["3.7.1"]), Err(InvalidDowngrade));
        assert_eq!(next("3.7.0", "junk", &["3.7.1"]), Err(InvalidDowngrade));
        assert_eq!(allowed_downgrade_target(v("3.0.0")), None);
    }

    #[test]
    fn servers_below_the_cluster_version_are_too_old() {
        assert!(is_server_too_old(v("3.6.14"), Some(v("3.7.0"))));
        assert!(!is_server_too_old(v("3.7.1"), Some(v("3.7.0"))));
        assert!(!is_server_too_old(v("3.5.30"), None));
    }
}
