//! The files show that the database was once changed outside the Raft log.

use std::path::Path;

use env::OpenMode;
use proto::etcdserverpb as pb;
use salvage::Code;

use crate::doubts;
use crate::support::{self, Files, Workload};

#[test]
fn changes_to_users_after_a_possible_offline_auth_disable_raise_a_doubt() {
    for request in [
        pb::InternalRaftRequest { auth_user_delete: Some(Default::default()), ..Default::default() },
        pb::InternalRaftRequest { auth_role_add: Some(Default::default()), ..Default::default() },
        pb::InternalRaftRequest { auth_enable: Some(Default::default()), ..Default::default() },
    ] {
        let mut workload = Workload::new(1);
        workload.put("key", 10, 0);
        workload.enable_auth();
        assert_eq!(doubts(&Files { db: None, ..workload.files(0) }.salvage()), []);

        workload.user = "";
        workload.push(request);
        assert_eq!(doubts(&Files { db: None, ..workload.files(0) }.salvage()), [Code::UnverifiedRequests]);
    }
}

#[test]
fn a_database_that_a_repair_has_replaced_raises_a_doubt() {
    let disk = Workload::mixed(1, 20, false).files(0).disk();
    disk.open(Path::new("d/db.damaged.1"), OpenMode::CreateNew(0o600)).unwrap();
    assert_eq!(doubts(&support::salvage(disk).unwrap()), [Code::DatabaseDamaged]);
}
