//! The phrases of retcd's own messages that the operator matches, because these messages have no code.
//!
//! The operator also manages members of earlier releases, so a phrase can never change. The rest of its message may be
//! reworded. A test fails if the code that writes a message loses the phrase.

/// In the reason why a member might not start again.
pub(crate) const DISK_NEARLY_FULL: &str = "disk is nearly full";
/// In the status of a quarantined member.
pub(crate) const QUARANTINED: &str = "quarantined";
/// In the error for an archive that belongs to another cluster.
pub(crate) const OTHER_CLUSTER: &str = "holds backups of cluster";
/// In the error for a timeline that does not continue the archived data, as after `kubectl etcd promote`.
pub(crate) const UNACCEPTED_TIMELINE: &str = "etcdutl backup accept";
/// In the error for an upload that timed out, and may have succeeded.
pub(crate) const UPLOAD_UNCERTAIN: &str = "nobody knows";
/// In the error for a reset of the root password, if the restored data is from before authentication was set up.
pub(crate) const NO_ROOT_USER: &str = "there is no user root";

/// Returns the error for a restore point whose name is taken.
pub(crate) fn mark_exists(name: &str) -> String {
    format!("a mark named {name} already exists")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_still_write_every_phrase() {
        let mark_exists = mark_exists("{0}");

        for (phrase, file) in [
            (DISK_NEARLY_FULL, "server/src/node/report.rs"),
            (QUARANTINED, "api/src/services/quarantine.rs"),
            (OTHER_CLUSTER, "backup/src/attach.rs"),
            (UNACCEPTED_TIMELINE, "backup/src/timeline.rs"),
            (UPLOAD_UNCERTAIN, "backup-agent/src/request_error.rs"),
            (&mark_exists, "backup-agent/src/request_error.rs"),
            (NO_ROOT_USER, "etcdutl/src/commands/auth.rs"),
        ] {
            let path = format!("{}/../crates/{file}", env!("CARGO_MANIFEST_DIR"));
            let source = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
            let product = source.lines().take_while(|line| *line != "mod tests {");
            let code = product.filter(|line| !line.trim_start().starts_with("//"));
            let mut literals = code.filter_map(|line| line.split_once('"'));

            assert!(
                literals.any(|(_, text)| text.contains(phrase)),
                "the operator matches {phrase:?}, so keep it in the message in crates/{file}"
            );
        }
    }
}
