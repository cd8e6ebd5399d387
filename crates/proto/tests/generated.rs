//! Checks that `src/generated/` matches the protobuf schemas. The generated code is checked in, because a build script
//! would make every clean build wait for the schema compiler and its dependencies.
//!
//! After a change in `proto/`, regenerate the code with `RETCD_GENERATE=1 cargo test -p proto`. `protoc` is not needed.

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message as _;

const FILES: &[&str] = &[
    "mvccpb.proto",
    "authpb.proto",
    "membershippb.proto",
    "rpc.proto",
    "leasepb.proto",
    "raftpb.proto",
    "walpb.proto",
    "snappb.proto",
    "etcdserver.proto",
    "v3lock.proto",
    "v3election.proto",
    "health.proto",
    "reflection.proto",
    "reflection_v1alpha.proto",
    "top.proto",
    "backup.proto",
    "quota.proto",
    "state.proto",
];

/// The fields of `InternalRaftRequest` that are boxed. The message is moved several times for each write, and these
/// rare requests would otherwise account for most of its size.
const RARE_REQUESTS: &[&str] = &[
    "range",
    "compaction",
    "alarm",
    "lease_checkpoint",
    "auth_enable",
    "auth_disable",
    "authenticate",
    "auth_status",
    "auth_user_add",
    "auth_user_delete",
    "auth_user_get",
    "auth_user_change_password",
    "auth_user_grant_role",
    "auth_user_revoke_role",
    "auth_user_list",
    "auth_role_list",
    "auth_role_add",
    "auth_role_delete",
    "auth_role_get",
    "auth_role_grant_permission",
    "auth_role_revoke_permission",
    "cluster_version_set",
    "cluster_member_attr_set",
    "downgrade_info_set",
    "downgrade_version_test",
];

/// Duplicates the v1 reflection messages, which `lib.rs` uses instead.
const UNUSED: &str = "grpc.reflection.v1alpha.rs";

type Files = BTreeMap<String, Vec<u8>>;

#[test]
fn generated_code_matches_the_schemas() -> Result<(), Box<dyn std::error::Error>> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let checked_in = package.join("src/generated");
    let expected = generate(&package.join("proto"))?;
    if std::env::var_os("RETCD_GENERATE").is_some() {
        std::fs::remove_dir_all(&checked_in)?;
        std::fs::create_dir(&checked_in)?;
        for (name, content) in &expected {
            std::fs::write(checked_in.join(name), content)?;
        }
    }
    let found = read(&checked_in)?;
    assert!(
        found.keys().eq(expected.keys()),
        "{}: {:?}, expected {:?}",
        checked_in.display(),
        found.keys(),
        expected.keys()
    );
    for (name, content) in expected {
        assert!(
            found[&name] == content,
            "src/generated/{name} is out of date; regenerate it with RETCD_GENERATE=1 cargo test -p proto"
        );
    }
    Ok(())
}

fn generate(schemas: &Path) -> Result<Files, Box<dyn std::error::Error>> {
    let descriptors = protox::compile(FILES, [schemas])?;
    let scratch = tempfile::tempdir()?;
    let mut config = prost_build::Config::new();
    config.bytes(["."]).btree_map(["."]).out_dir(scratch.path());
    for field in RARE_REQUESTS {
        config.boxed(format!(".etcdserverpb.InternalRaftRequest.{field}"));
    }
    for message in
        ["TopReportRequest", "TopReportResponse", "StateReportRequest", "StateReportResponse", "MemberReport"]
    {
        // Only retcd's own tools use these.
        config.type_attribute(format!(".retcdpb.{message}"), "#[doc(hidden)]");
    }
    config.compile_fds(descriptors.clone())?;
    let mut files = read(scratch.path())?;
    files.remove(UNUSED);
    files.insert("descriptors.bin".to_owned(), without_comments(descriptors).encode_to_vec());
    Ok(files)
}

/// Removes comments and source locations from the descriptors, which are only used to decode messages dynamically.
fn without_comments(mut set: prost_types::FileDescriptorSet) -> prost_types::FileDescriptorSet {
    for file in &mut set.file {
        file.source_code_info = None;
    }
    set
}

fn read(directory: &Path) -> std::io::Result<Files> {
    let mut files = Files::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        files.insert(entry.file_name().to_string_lossy().into_owned(), std::fs::read(entry.path())?);
    }
    Ok(files)
}
