//! The pod that raises the revision of a promoted member.
//!
//! `--force-new-cluster` cannot do that, and a snapshot restore would omit the writes that only the WAL holds. So the pod
//! runs `etcdutl salvage`, and accepts its result only if it has found no damage, apart from what a member
//! that passes `etcdutl check` would start with anyway.

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use kube::ResourceExt as _;

use super::job::{job_spec, revision_bump};
use super::pod::{DATA_DIR, VOLUME_DIR, claim, container, mount, pod_metadata, resources, verbatim};
use crate::api::{EtcdCluster, EtcdMember, EtcdMemberSpec, names};

const SCRIPT: &str = include_str!("raise-revision.sh");

/// Returns the directory for the copy. Its name is unique to one promotion.
pub fn directory(member: &EtcdMemberSpec) -> String {
    format!("promoted-{}-{:.8}", member.epoch, member.restore.as_deref().unwrap_or_default())
}

pub fn pod(cluster: &EtcdCluster, member: &EtcdMember, image: &str, template: String) -> Pod {
    let (name, namespace) = (member.name_any(), cluster.namespace().unwrap_or_default());
    let url = names::peer_url(&cluster.name_any(), &namespace, &name, cluster.spec.tls.is_some());
    let args = vec![
        format!("{VOLUME_DIR}/{}", member.spec.directory.as_deref().unwrap_or(DATA_DIR)),
        format!("{VOLUME_DIR}/{}", directory(&member.spec)),
        format!("--name={name}"),
        format!("--initial-advertise-peer-urls={url}"),
        format!("--initial-cluster-token={}-{}", cluster.uid().unwrap_or_default(), member.spec.epoch),
        format!("--bump-revision={}", revision_bump(cluster)),
    ];
    let container = Container {
        name: "raise".to_owned(),
        image: Some(image.to_owned()),
        command: Some(["/bin/sh", "-c", SCRIPT, "raise"].map(verbatim).into()),
        args: Some(args),
        resources: resources(cluster),
        volume_mounts: Some(vec![mount("data", VOLUME_DIR)]),
        ..container()
    };

    let mut metadata = pod_metadata(cluster, &name, "job");
    let annotations = [(names::RUN.to_owned(), "raise".to_owned()), (names::TEMPLATE.to_owned(), template)];
    metadata.annotations.get_or_insert_default().extend(annotations);

    let spec = PodSpec {
        containers: vec![container],
        volumes: Some(vec![claim(&name)]),
        restart_policy: Some("Never".to_owned()),
        ..job_spec(cluster)
    };
    Pod { metadata, spec: Some(spec), status: None }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::process::{Command, Output};

    use serde_json::json;

    use super::SCRIPT;

    /// Runs the script, with the shell commands `etcdutl` in place of that binary.
    fn run(old: &Path, new: &Path, etcdutl: &str) -> Output {
        let script = format!("etcdutl() {{ {etcdutl}; }}\n{SCRIPT}");
        Command::new("sh").args(["-c", &script, "raise"]).args([old, new]).output().unwrap()
    }

    #[test]
    fn a_copy_that_would_stop_the_backup_is_not_used() {
        let dir = std::env::temp_dir().join(format!("raise-backup-{}", std::process::id()));
        let (old, new) = (dir.join("old"), dir.join("new"));

        for (original, copied, is_accepted) in [
            ("backup-archive.json", "backup.json", true),
            ("backup-archive.json", "other", false),
            ("backup.json", "other", false),
        ] {
            fs::create_dir_all(old.join("member")).unwrap();
            fs::write(old.join("member").join(original), "{}").unwrap();

            let salvage = format!(
                r#"mkdir -p "$4/member"; cd "$4/member"; echo {{}} | tee salvage-report.json {copied}"#
            );
            let output = run(&old, &new, &salvage);

            assert_eq!(output.status.success(), is_accepted, "{output:?}");
            fs::remove_dir_all(&dir).unwrap();
        }
    }

    #[test]
    fn a_copy_that_is_killed_twice_is_discarded() {
        let dir = std::env::temp_dir().join(format!("raise-killed-{}", std::process::id()));
        let (old, new) = (dir.join("old"), dir.join("new"));
        fs::create_dir_all(new.join("member.tmp/snap")).unwrap();

        let salvage = r#"echo data > "$4/member.tmp/snap/db"; kill -KILL $$"#;
        let codes = [(); 3].map(|()| run(&old, &new, salvage).status.code());

        assert_eq!(codes, [None, None, Some(1)]);
        assert!(fs::read(new.join("member.tmp/snap/db")).unwrap().is_empty());
        fs::remove_dir_all(dir).unwrap();
    }

    /// The promotion of a member whose node had lost power during a write did not raise the revision.
    #[test]
    fn a_doubt_is_accepted_if_the_member_would_start_with_it_anyway() {
        let dir = std::env::temp_dir().join(format!("raise-doubt-{}", std::process::id()));
        let (old, new) = (dir.join("old"), dir.join("new"));

        for (severity, code, would_start, is_accepted) in [
            ("doubt", "wal-end", true, true),
            ("doubt", "wal-end", false, false),
            ("doubt", "database-damaged", true, true),
            ("doubt", "database-damaged", false, false),
            ("doubt", "auth-lost", true, false),
            ("loss", "missing-entries", true, false),
        ] {
            fs::create_dir_all(new.join("member")).unwrap();
            let report = json!({"findings": [{"severity": severity, "code": code}]});
            fs::write(new.join("member/salvage-report.json"), report.to_string()).unwrap();

            let check = format!(r#"[ "$*" = "check --data-dir {}" ] && {would_start}"#, old.display());
            let output = run(&old, &new, &check);

            assert_eq!(output.status.success(), is_accepted, "{code}: {output:?}");
            fs::remove_dir_all(&dir).unwrap();
        }
    }

    #[test]
    fn only_an_undamaged_copy_is_accepted_and_kept() {
        let dir = std::env::temp_dir().join(format!("raise-revision-{}", std::process::id()));
        let old = dir.join("old");

        for (severity, code, is_accepted) in [
            ("loss", "missing-entries", false),
            ("doubt", "values-may-be-damaged", false),
            ("doubt", "of-a-later-release", false),
            ("doubt", "unverified-data", true),
            ("note", "rebuilt", true),
        ] {
            let new = dir.join(code);
            let member = new.join("member");
            fs::create_dir_all(member.join("snap")).unwrap();
            fs::write(member.join("snap/db"), "data").unwrap();
            let findings =
                json!([{"severity": "doubt", "code": "other-members"}, {"severity": severity, "code": code}]);
            fs::write(member.join("salvage-report.json"), json!({"findings": findings}).to_string()).unwrap();

            // A pod that is evicted runs again.
            for _ in 0..2 {
                let output = run(&old, &new, "false");
                assert_eq!(output.status.success(), is_accepted, "{code}: {output:?}");
                assert_eq!(fs::read(member.join("snap/db")).unwrap().is_empty(), !is_accepted);
            }
        }

        fs::remove_dir_all(dir).unwrap();
    }
}
