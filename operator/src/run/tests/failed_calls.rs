//! Tests that a failed call is not taken for an empty answer.

use client::proto::etcdserverpb as pb;

use super::*;
use crate::plan::Run;
use crate::run::accounts::root_password;

/// The status used to say that the password was missing or wrong.
#[tokio::test]
async fn an_unreadable_secret_is_not_a_missing_password() {
    for name in ["demo-operator", "given"] {
        let server = server(json!({"auth": {"rootSecret": "given"}}));
        let metadata = json!({"name": name, "namespace": "shop", "labels": {"retcd.io/cluster": "demo"}});
        server.put("secrets", json!({"metadata": metadata}));
        let operator = operator(&server).await;

        server.fail_reads(Some(name));
        assert_eq!(
            root_password(&operator, &demo(&operator)).await.map_err(|failed| failed.code()),
            Err(503)
        );

        server.fail_reads(None);
        assert!(matches!(root_password(&operator, &demo(&operator)).await, Ok(None)));
    }
}

/// The request for such a Secret failed, and ended every reconcile before its first step.
#[tokio::test]
async fn a_member_gets_a_new_pod_although_the_spec_has_an_impossible_name_of_a_secret() {
    for name in ["keys ", "<your secret>", "other/keys", ".."] {
        for edit in [json!({"backup": {"url": "s3://b/p", "secret": name}}), json!({"tls": {"secret": name}})]
        {
            let server = server(json!({"tls": {}}));
            assert!(reconcile_once(&server).await);
            server.change("etcdclusters", "demo", &json!({"spec": edit}));
            server.remove("pods", "demo-1");

            assert!(reconcile_once(&server).await, "{edit}");
            assert_eq!(made(&server)["pods"], ["demo-1"], "{edit}");
            assert_eq!(condition(&server, "Degraded").0, "SecretMissing", "{edit}");
        }
    }
}

#[tokio::test]
async fn a_member_gets_a_new_pod_although_secrets_or_services_cannot_be_written() {
    type Obstacle = fn(&Server);
    let obstacles: [(Obstacle, &str); 3] = [
        (|server| server.fill(Some("secrets")), "exceeded quota"),
        (|server| server.stop_webhook("secrets"), "webhook"),
        (|server| server.stop_webhook("services"), "webhook"),
    ];

    for (obstacle, cause) in obstacles {
        let server = server(json!({"tls": {}}));
        assert!(reconcile_once(&server).await);
        obstacle(&server);
        server.change("etcdclusters", "demo", &json!({"spec": {"auth": {}}}));
        server.remove("pods", "demo-1");

        assert!(reconcile_once(&server).await, "{cause}");
        assert_eq!(made(&server)["pods"], ["demo-1"], "{cause}");
        assert!(condition(&server, "Degraded").1.contains(cause), "{cause}");
    }
}

/// The list used to be read again. If that failed, the member got no peers, and exited.
#[tokio::test]
async fn a_new_member_gets_the_observed_peers_although_no_member_answers_now() {
    let server = server(json!({}));
    assert!(reconcile_once(&server).await);
    server.change("etcdmembers", "demo-1", &json!({"spec": {"start": "Join"}}));
    server.remove("pods", "demo-1");

    let operator = &operator(&server).await;
    let cluster = &demo(operator);
    let objects = &Objects::cached(operator, cluster);
    let mut seen = observe(operator, cluster, objects, None).await.unwrap();
    seen.listed =
        vec![pb::Member { id: 0xa1, peer_ur_ls: vec!["http://old:2380".to_owned()], ..Default::default() }];

    let step = Step::CreatePod { name: "demo-1".to_owned(), run: Run::First, voter: false, as_before: false };
    assert!(StepContext { operator, cluster, objects, seen: &seen, material: None }.act(&step).await.is_ok());

    let arguments = server.all("pods")["demo-1"]["spec"]["containers"][0]["args"].to_string();
    assert!(arguments.contains(".svc:2380,a1=http://old:2380"), "{arguments}");
}
