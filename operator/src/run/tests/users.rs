//! Tests which users remain after a restore.

use std::collections::BTreeSet;
use std::sync::Mutex;

use client::proto::etcdserverpb as pb;
use prost::Message as _;

use super::*;
use crate::run::accounts::{self, AccountsOutcome};
use crate::run::fake_member::{Answer, FakeMember, REFUSED};
use crate::run::{status, undeclared_users};

/// The roles of each user.
type Users = BTreeMap<String, BTreeSet<String>>;

fn answer(users: &mut Users, method: &str, request: &[u8]) -> Answer {
    let pb::AuthUserGrantRoleRequest { user, role } = match method {
        // These requests all begin with the name of a user.
        "UserGet" | "UserAdd" | "UserDelete" | "UserGrantRole" | "UserRevokeRole" => {
            pb::AuthUserGrantRoleRequest::decode(request).expect("a request")
        }
        "UserList" => {
            let users = users.keys().cloned().collect();
            return Ok(pb::AuthUserListResponse { header: None, users }.encode_to_vec());
        }
        _ => return Ok(Vec::new()),
    };

    match (method, users.get_mut(&user)) {
        ("UserAdd", _) => drop(users.insert(user, BTreeSet::new())),
        (_, None) => return Err((REFUSED, "etcdserver: user name not found")),
        ("UserDelete", _) => drop(users.remove(&user)),
        ("UserGrantRole", Some(roles)) => drop(roles.insert(role)),
        ("UserRevokeRole", Some(roles)) => drop(roles.remove(&role)),
        (_, Some(roles)) => {
            let roles = roles.iter().cloned().collect();
            return Ok(pb::AuthUserGetResponse { header: None, roles }.encode_to_vec());
        }
    }
    Ok(Vec::new())
}

struct Cluster {
    server: Arc<Server>,
    member: FakeMember,
    users: Arc<Mutex<Users>>,
    epoch: i32,
}

impl Cluster {
    async fn new(declared: &[&str]) -> Self {
        let server = server(json!({}));
        server.change("etcdclusters", "demo", &json!({"status": {"clusterId": "1", "epoch": 1}}));
        server.put("secrets", secret("given", &[("password", "secret")]));

        let users = Arc::new(Mutex::default());
        let shared = users.clone();
        let member =
            FakeMember::new(move |method, request| answer(&mut shared.lock().unwrap(), method, request))
                .await;

        let cluster = Self { server, member, users, epoch: 1 };
        cluster.declare(declared).await;
        cluster
    }

    /// Returns a cluster as release 0.8.0 has left it.
    async fn of_earlier_release(declared: &[&str]) -> Self {
        let cluster = Self::new(declared).await;
        cluster.server.change(
            "etcdclusters",
            "demo",
            &json!({"status": {"accounts": {"unmarkedUsers": null}}}),
        );
        cluster.users.lock().unwrap().values_mut().for_each(|roles| roles.retain(|role| role == "root"));
        cluster
    }

    async fn declare(&self, names: &[&str]) {
        let users = Vec::from_iter(names.iter().map(|name| json!({"name": name, "passwordSecret": "given"})));
        let auth = json!({"rootSecret": "given", "users": users});
        self.server.change("etcdclusters", "demo", &json!({"spec": {"auth": auth}}));
        self.settle().await;
    }

    fn add_by_hand(&self, name: &str) {
        self.users.lock().unwrap().insert(name.to_owned(), BTreeSet::new());
    }

    fn backup(&self) -> Users {
        self.users.lock().unwrap().clone()
    }

    async fn restore(&mut self, backup: &Users) {
        self.users.lock().unwrap().clone_from(backup);
        self.epoch += 1;
        self.server.change("etcdclusters", "demo", &json!({"status": {"epoch": self.epoch}}));
        self.settle().await;
    }

    /// Applies the accounts, which must take only one attempt.
    async fn settle(&self) {
        let client =
            client::Client::connect(client::Options::new([&self.member.url])).await.expect("a client");

        for attempt in 1..=2 {
            let operator = operator(&self.server).await;
            let cluster = demo(&operator);

            match accounts::settle(&operator, &cluster, &client).await {
                Ok(AccountsOutcome::Unchanged) => return,
                Ok(AccountsOutcome::Applied(accounts)) if attempt == 1 => {
                    status::write_accounts(&operator, &cluster, Some(&accounts))
                        .await
                        .expect("it is written");
                }
                _ => panic!("attempt {attempt} has an unexpected outcome"),
            }
        }
    }

    fn names(&self) -> Vec<String> {
        self.backup().into_keys().collect()
    }

    async fn report(&self) -> Option<String> {
        let operator = operator(&self.server).await;
        undeclared_users::problem(&demo(&operator)).map(|problem| problem.message)
    }
}

#[tokio::test]
async fn a_removed_user_stays_removed_after_a_restore() {
    let mut cluster = Cluster::new(&["app", "old"]).await;
    cluster.add_by_hand("manual");
    let backup = cluster.backup();
    cluster.declare(&["app"]).await;
    assert_eq!(cluster.names(), ["app", "manual", "root"]);

    cluster.restore(&backup).await;
    assert_eq!(cluster.names(), ["app", "manual", "root"]);
    assert_eq!(cluster.report().await, None);
}

/// After `spec.auth` was removed, setting only `rootSecret` again deleted every user that had once been declared.
#[tokio::test]
async fn marked_users_are_only_reported_if_the_operator_has_no_record_of_accounts() {
    for is_restored in [false, true] {
        let cluster = Cluster::new(&["app"]).await;
        let status = json!({"accounts": null, "epoch": if is_restored { 2 } else { 1 }});
        cluster.server.change("etcdclusters", "demo", &json!({"status": status}));

        cluster.declare(&[]).await;
        cluster.declare(&["new"]).await;
        assert_eq!(cluster.names(), ["app", "new", "root"]);
        assert!(cluster.report().await.is_some_and(|text| text.contains(r#"["app"]"#)));
    }
}

#[tokio::test]
async fn a_user_that_was_created_by_hand_under_a_removed_name_is_kept() {
    let mut cluster = Cluster::of_earlier_release(&["old"]).await;
    cluster.declare(&[]).await;
    assert_eq!(cluster.names(), ["root"]);

    cluster.add_by_hand("old");
    cluster.restore(&cluster.backup()).await;
    assert_eq!(cluster.names(), ["old", "root"]);
    assert_eq!(cluster.report().await, None);
}

#[tokio::test]
async fn data_of_an_earlier_release_loses_the_known_users_and_the_others_are_reported() {
    let mut cluster = Cluster::of_earlier_release(&["app", "old"]).await;
    ["forgotten", "manual"].into_iter().for_each(|name| cluster.add_by_hand(name));
    let backup = cluster.backup();

    // The upgrade alone reports nothing.
    cluster.settle().await;
    cluster.declare(&["app"]).await;
    assert_eq!(cluster.report().await, None);

    // The doubt outlasts a restore to a later point.
    cluster.restore(&backup).await;
    cluster.restore(&cluster.backup()).await;
    assert_eq!(cluster.names(), ["app", "forgotten", "manual", "root"]);
    assert!(cluster.report().await.is_some_and(|text| text.contains(r#"["forgotten", "manual"]"#)));

    cluster.users.lock().unwrap().remove("forgotten");
    cluster.users.lock().unwrap().get_mut("manual").unwrap().remove("retcd.io/unconfirmed");
    cluster.settle().await;
    assert_eq!(cluster.names(), ["app", "manual", "root"]);
    assert_eq!(cluster.report().await, None);
}
