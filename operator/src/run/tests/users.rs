//! Tests which users and roles remain after a restore.

use std::collections::BTreeSet;
use std::sync::Mutex;

use client::proto::etcdserverpb as pb;
use prost::Message;

use super::*;
use crate::run::accounts::{self, AccountsOutcome, Login};
use crate::run::fake_member::{Answer, FakeMember, REFUSED};
use crate::run::{status, undeclared};

/// The marks that release 0.10.0 stores in the data: all roles, and the roles of each user.
const STORED_ROLES: &str = r#"["app", "other", "retcd.io/managed", "retcd.io/managed/app", "retcd.io/managed/root",
    "retcd.io/unconfirmed", "retcd.io/unconfirmed/other", "root"]"#;
const STORED_USERS: &str = r#"{"app": ["retcd.io/managed"], "other": ["retcd.io/unconfirmed"], "root": ["retcd.io/managed", "root"]}"#;

/// The roles of each user.
type Users = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Default)]
struct Data {
    users: Users,
    roles: BTreeSet<String>,
    passwords: BTreeMap<String, String>,
    is_auth_enabled: bool,
}

fn answer(data: &mut Data, method: &str, request: &[u8]) -> Answer {
    let role = || pb::AuthRoleDeleteRequest::decode(request).expect("a request").role;

    match method {
        "RoleGet" if !data.roles.contains(&role()) => {
            return Err((REFUSED, "etcdserver: role name not found"));
        }
        "AuthEnable" => data.is_auth_enabled = true,
        "AuthStatus" => {
            let status = pb::AuthStatusResponse { enabled: data.is_auth_enabled, ..Default::default() };
            return Ok(status.encode_to_vec());
        }
        "RoleAdd" => drop(data.roles.insert(role())),
        "RoleDelete" => {
            data.roles.remove(&role());
            data.users.values_mut().for_each(|roles| roles.retain(|held| *held != role()));
        }
        "RoleList" => {
            let roles = data.roles.iter().cloned().collect();
            return Ok(pb::AuthRoleListResponse { header: None, roles }.encode_to_vec());
        }
        "UserAdd" => {
            let pb::AuthUserAddRequest { name, password, .. } = Message::decode(request).expect("a request");
            data.users.insert(name.clone(), BTreeSet::new());
            data.passwords.insert(name, password);
        }
        "UserChangePassword" => {
            let pb::AuthUserChangePasswordRequest { name, password, .. } =
                Message::decode(request).expect("a request");
            data.passwords.insert(name, password);
        }
        _ => return answer_about_users(&mut data.users, method, request),
    }
    Ok(Vec::new())
}

fn answer_about_users(users: &mut Users, method: &str, request: &[u8]) -> Answer {
    let pb::AuthUserGrantRoleRequest { user, role } = match method {
        // These requests all begin with the name of a user.
        "UserGet" | "UserDelete" | "UserGrantRole" | "UserRevokeRole" => {
            pb::AuthUserGrantRoleRequest::decode(request).expect("a request")
        }
        "UserList" => {
            let users = users.keys().cloned().collect();
            return Ok(pb::AuthUserListResponse { header: None, users }.encode_to_vec());
        }
        _ => return Ok(Vec::new()),
    };

    match (method, users.get_mut(&user)) {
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
    data: Arc<Mutex<Data>>,
    epoch: i32,
    login: Login,
}

impl Cluster {
    async fn new(declared: &[&str]) -> Self {
        let server = server(json!({}));
        server.change("etcdclusters", "demo", &json!({"status": {"clusterId": "1", "epoch": 1}}));
        server.put("secrets", secret("given", &[("password", "secret")]));

        let data = Arc::new(Mutex::<Data>::default());
        let shared = data.clone();
        let member =
            FakeMember::new(move |method, request| answer(&mut shared.lock().unwrap(), method, request))
                .await;

        let cluster = Self { server, member, data, epoch: 1, login: Login::Password };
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
        cluster.data.lock().unwrap().users.values_mut().for_each(|roles| roles.retain(|role| role == "root"));
        cluster
    }

    /// Leaves only what release 0.9.0 has stored.
    fn forget_role_marks(&self) {
        self.server.change("etcdclusters", "demo", &json!({"status": {"accounts": {"unmarkedRoles": null}}}));
        self.data.lock().unwrap().roles.retain(|role| !role.starts_with("retcd.io/managed/"));
    }

    async fn declare(&self, names: &[&str]) {
        let users = Vec::from_iter(names.iter().map(|name| json!({"name": name, "passwordSecret": "given"})));
        let auth = json!({"rootSecret": "given", "users": users});
        self.server.change("etcdclusters", "demo", &json!({"spec": {"auth": auth}}));
        self.settle().await;
    }

    async fn declare_roles(&self, names: &[&str]) {
        let roles = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
        self.server.change("etcdclusters", "demo", &json!({"spec": {"auth": {"roles": roles}}}));
        self.settle().await;
    }

    /// Declares `app`, `web` and root, each with a Secret of its own name and the password `old`.
    async fn with_own_secrets() -> Self {
        let cluster = Self::new(&[]).await;
        cluster.set_secrets("old");

        let users = ["app", "web"].map(|name| json!({"name": name, "passwordSecret": name}));
        let auth = json!({"rootSecret": "root", "users": users});
        cluster.server.change("etcdclusters", "demo", &json!({"spec": {"auth": auth}}));
        cluster.settle().await;
        cluster
    }

    /// Returns a new EtcdCluster that has restored the password `old` for all users. Only `web` has its Secret, with the
    /// password `new`.
    async fn restored_without_secret_of_root(login: Login) -> Self {
        let mut cluster = Self { login, ..Self::with_own_secrets().await };
        cluster.set_secret("web", "new");
        for secret in ["app", "root", "demo-operator"] {
            cluster.server.remove("secrets", secret);
        }

        cluster.server.change("etcdclusters", "demo", &json!({"status": {"accounts": null}}));
        cluster.switch_to(&cluster.backup());
        cluster
    }

    fn set_secrets(&self, password: &str) {
        ["app", "web", "root"].into_iter().for_each(|name| self.set_secret(name, password));
    }

    fn set_secret(&self, name: &str, password: &str) {
        self.server.remove("secrets", name);
        self.server.put("secrets", secret(name, &[("password", password)]));
    }

    /// Returns the passwords of `app`, `web` and root.
    fn passwords(&self) -> [String; 3] {
        ["app", "web", "root"].map(|user| self.backup().passwords[user].clone())
    }

    fn add_role_by_hand(&self, name: &str) {
        self.data.lock().unwrap().roles.insert(name.to_owned());
    }

    /// Returns the roles, apart from root and the operator's marks.
    fn roles(&self) -> Vec<String> {
        self.backup()
            .roles
            .into_iter()
            .filter(|role| role != "root" && !role.starts_with("retcd.io/"))
            .collect()
    }

    fn add_by_hand(&self, name: &str) {
        self.data.lock().unwrap().users.insert(name.to_owned(), BTreeSet::new());
    }

    fn backup(&self) -> Data {
        self.data.lock().unwrap().clone()
    }

    fn switch_to(&mut self, backup: &Data) {
        self.data.lock().unwrap().clone_from(backup);
        self.epoch += 1;
        let status = json!({"epoch": self.epoch, "awaitsAccounts": true});
        self.server.change("etcdclusters", "demo", &json!({"status": status}));
    }

    async fn restore(&mut self, backup: &Data) {
        self.switch_to(backup);
        self.settle().await;
    }

    /// Makes one attempt to apply the accounts, and returns whether the Service may then select the members.
    async fn admits_clients(&self) -> bool {
        let client =
            client::Client::connect(client::Options::new([&self.member.url])).await.expect("a client");
        let operator = operator(&self.server).await;

        accounts::settle(&operator, &demo(&operator), &client, self.login)
            .await
            .is_ok_and(|outcome| outcome.admits_clients())
    }

    /// Applies the accounts, which must take only one attempt.
    async fn settle(&self) {
        let client =
            client::Client::connect(client::Options::new([&self.member.url])).await.expect("a client");

        for attempt in 1..=2 {
            let operator = operator(&self.server).await;
            let cluster = demo(&operator);

            match accounts::settle(&operator, &cluster, &client, self.login).await {
                Ok(AccountsOutcome::Unchanged) => return,
                Ok(AccountsOutcome::Incomplete(_)) if attempt == 2 => return,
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
        self.backup().users.into_keys().collect()
    }

    async fn report(&self) -> Option<String> {
        let operator = operator(&self.server).await;
        undeclared::problems(&demo(&operator)).into_iter().next().map(|problem| problem.message)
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

    cluster.data.lock().unwrap().users.remove("forgotten");
    cluster.data.lock().unwrap().users.get_mut("manual").unwrap().remove("retcd.io/unconfirmed");
    cluster.settle().await;
    assert_eq!(cluster.names(), ["app", "manual", "root"]);
    assert_eq!(cluster.report().await, None);
}

#[tokio::test]
async fn a_removed_role_stays_removed_after_a_restore() {
    for (before, after) in [(&["old"][..], &[][..]), (&["app", "old"], &["app"]), (&["a/b", "old"], &["new"])]
    {
        let mut cluster = Cluster::new(&[]).await;
        cluster.declare_roles(before).await;
        cluster.add_role_by_hand("self-made");
        let holder = BTreeSet::from(["old", "self-made"].map(str::to_owned));
        cluster.data.lock().unwrap().users.insert("manual".to_owned(), holder);
        let backup = cluster.backup();

        cluster.declare_roles(after).await;
        let declared = cluster.backup();
        cluster.restore(&backup).await;

        assert_eq!(cluster.roles(), [after, &["self-made"]].concat());
        assert_eq!((cluster.backup().roles, cluster.backup().users), (declared.roles, declared.users));
        assert_eq!(cluster.report().await, None);
    }
}

#[tokio::test]
async fn a_role_that_was_created_by_hand_under_a_removed_name_is_kept() {
    let mut cluster = Cluster::new(&[]).await;
    cluster.declare_roles(&["old"]).await;
    cluster.forget_role_marks();
    cluster.settle().await;
    cluster.declare_roles(&[]).await;

    cluster.add_role_by_hand("old");
    cluster.restore(&cluster.backup()).await;
    assert_eq!(cluster.roles(), ["old"]);
    assert_eq!(cluster.report().await, None);
}

#[tokio::test]
async fn data_of_an_earlier_release_loses_the_known_roles_and_the_others_are_reported() {
    let mut cluster = Cluster::new(&[]).await;
    cluster.declare_roles(&["app", "old"]).await;
    cluster.forget_role_marks();
    ["forgotten", "manual"].into_iter().for_each(|name| cluster.add_role_by_hand(name));
    let backup = cluster.backup();

    cluster.settle().await;
    cluster.declare_roles(&["app"]).await;
    assert_eq!(cluster.report().await, None);

    cluster.restore(&backup).await;
    assert_eq!(cluster.roles(), ["app", "forgotten", "manual"]);
    assert!(cluster.report().await.is_some_and(|text| text.contains(r#"["forgotten", "manual"]"#)));

    cluster
        .data
        .lock()
        .unwrap()
        .roles
        .retain(|role| role != "forgotten" && role != "retcd.io/unconfirmed/manual");
    cluster.settle().await;
    assert_eq!(cluster.roles(), ["app", "manual"]);
    assert_eq!(cluster.report().await, None);
}

#[tokio::test]
async fn marked_roles_are_only_reported_if_the_operator_has_no_record_of_accounts() {
    let cluster = Cluster::new(&[]).await;
    cluster.declare_roles(&["app"]).await;
    cluster.server.change("etcdclusters", "demo", &json!({"status": {"accounts": null}}));

    cluster.declare_roles(&[]).await;
    cluster.declare_roles(&["new"]).await;
    assert_eq!(cluster.roles(), ["app", "new"]);
    assert!(cluster.report().await.is_some_and(|text| text.contains(r#"["app"]"#)));
}

#[tokio::test]
async fn stored_marks_keep_their_meaning() {
    let stored = Data {
        users: serde_json::from_str(STORED_USERS).unwrap(),
        roles: serde_json::from_str(STORED_ROLES).unwrap(),
        ..Data::default()
    };

    let mut cluster = Cluster::new(&["app"]).await;
    cluster.declare_roles(&["app"]).await;
    cluster.restore(&stored).await;
    assert_eq!((&cluster.backup().users, &cluster.backup().roles), (&stored.users, &stored.roles));

    let mut cluster = Cluster::new(&[]).await;
    cluster.restore(&stored).await;
    assert_eq!(cluster.names(), ["other", "root"]);
    assert_eq!(cluster.roles(), ["other"]);

    let accounts = &cluster.server.all("etcdclusters")["demo"]["status"]["accounts"];
    assert_eq!(accounts["unconfirmedUsers"], json!(["other"]));
    assert_eq!(accounts["unconfirmedRoles"], json!(["other"]));
}

#[tokio::test]
async fn clients_are_admitted_only_after_the_removed_accounts_are_gone_even_if_a_password_is_missing() {
    let mut cluster = Cluster::new(&["app", "old"]).await;
    cluster.declare_roles(&["old"]).await;
    let backup = cluster.backup();
    cluster.declare(&["app"]).await;
    cluster.declare_roles(&[]).await;

    cluster.switch_to(&backup);
    let users = json!([{"name": "app", "passwordSecret": "deleted"}]);
    let change = json!({"spec": {"auth": {"users": users}}, "status": {"clusterId": null}});
    cluster.server.change("etcdclusters", "demo", &change);
    assert!(!cluster.admits_clients().await);

    cluster.server.change("etcdclusters", "demo", &json!({"status": {"clusterId": "2"}}));
    cluster.settle().await;
    assert!(cluster.admits_clients().await);
    assert_eq!((cluster.names(), cluster.roles()), (vec!["app".to_owned(), "root".to_owned()], vec![]));
}

#[tokio::test]
async fn a_missing_secret_delays_no_other_password_and_locks_nobody_out() {
    let cluster = Cluster::with_own_secrets().await;

    cluster.set_secrets("new");
    cluster.server.remove("secrets", "app");
    cluster.declare_roles(&["added"]).await;
    assert_eq!(cluster.passwords(), ["old", "new", "new"]);
    assert_eq!(cluster.roles(), ["added"]);

    // An adopted or re-created cluster has no record of its accounts.
    cluster.server.change("etcdclusters", "demo", &json!({"status": {"accounts": null}}));
    cluster.settle().await;
    assert_eq!(cluster.passwords(), ["old", "new", "new"]);
}

/// Clients were admitted while a user without a usable Secret had its restored password, which may have leaked.
#[tokio::test]
async fn a_restored_password_is_replaced_although_its_secret_is_missing() {
    let faults: [fn(&Cluster); 2] =
        [|cluster| cluster.server.remove("secrets", "app"), |cluster| cluster.set_secret("app", "")];
    let mut interim_passwords = BTreeSet::new();

    for fault in faults {
        let mut cluster = Cluster::with_own_secrets().await;
        let backup = cluster.backup();
        cluster.set_secrets("new");
        cluster.settle().await;

        fault(&cluster);
        cluster.switch_to(&backup);
        cluster.settle().await;
        assert!(cluster.admits_clients().await);

        let [app, others @ ..] = cluster.passwords();
        assert!(app.len() >= 32 && interim_passwords.insert(app), "it is not random");
        assert_eq!(others, ["new", "new"]);

        cluster.set_secret("app", "new");
        cluster.settle().await;
        assert_eq!(cluster.passwords(), ["new", "new", "new"]);
    }
}

/// Without the Secret of root, all users kept their restored passwords.
#[tokio::test]
async fn restored_passwords_are_replaced_although_the_secret_of_root_is_missing() {
    let mut cluster = Cluster::with_own_secrets().await;
    let backup = cluster.backup();
    cluster.set_secrets("new");
    cluster.settle().await;

    cluster.server.remove("secrets", "root");
    cluster.restore(&backup).await;
    assert!(cluster.admits_clients().await);
    assert_eq!(cluster.passwords(), ["new", "new", "new"]);
}

/// A new EtcdCluster has no password of root that was applied last, and admitted clients with all restored passwords.
#[tokio::test]
async fn a_new_cluster_that_logs_in_by_certificate_replaces_every_restored_password() {
    let cluster = Cluster::restored_without_secret_of_root(Login::Certificate).await;

    cluster.admits_clients().await;
    assert!(!cluster.passwords().contains(&"old".to_owned()), "{:?}", cluster.passwords());
    cluster.settle().await;
    assert!(cluster.admits_clients().await);

    let [app, web, root] = cluster.passwords();
    assert!(app.len() >= 32 && root.len() >= 32 && app != root, "they are not random");
    assert_eq!(web, "new");
    // The operator can still log in if it loses its certificate.
    assert_eq!(part(&cluster.server, "demo-operator", "password"), root);

    cluster.set_secrets("new");
    cluster.settle().await;
    assert_eq!(cluster.passwords(), ["new", "new", "new"]);
}

#[tokio::test]
async fn a_new_cluster_that_needs_the_password_of_root_replaces_only_the_others() {
    let cluster = Cluster::restored_without_secret_of_root(Login::Password).await;
    let users = ["app", "web", "added"].map(|name| json!({"name": name, "passwordSecret": name}));
    cluster.server.change("etcdclusters", "demo", &json!({"spec": {"auth": {"users": users}}}));
    let earlier_calls = cluster.member.calls().len();

    assert!(cluster.admits_clients().await);

    let [app, others @ ..] = cluster.passwords();
    assert!(app.len() >= 32, "it is not random");
    assert_eq!(others, ["new", "old"]);
    assert!(!cluster.backup().passwords.contains_key("added"));
    assert!(!cluster.member.calls()[earlier_calls..].contains(&"AuthEnable".to_owned()));
}

/// Without a password for root, clients were once admitted although the restored data needed no login.
#[tokio::test]
async fn restored_data_without_authentication_waits_for_the_secret_of_root() {
    let cluster = Cluster::restored_without_secret_of_root(Login::Password).await;
    cluster.data.lock().unwrap().is_auth_enabled = false;

    assert!(!cluster.admits_clients().await);

    cluster.set_secrets("new");
    cluster.settle().await;
    assert!(cluster.admits_clients().await);
    assert!(cluster.backup().is_auth_enabled);
}
