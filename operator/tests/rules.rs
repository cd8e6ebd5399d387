//! Runs the CEL validation rules as an API server does.

use kube::core::cel::{validate_cel, validate_cel_update};
use operator::api::{
    EtcdBackup, EtcdBackupSpec, EtcdCluster, EtcdClusterStatus, EtcdRestore, EtcdRestoreSpec, definitions,
};
use serde_json::{Value, json};

fn cluster(name: &str, spec: Value) -> EtcdCluster {
    EtcdCluster::new(name, serde_json::from_value(spec).expect("a spec"))
}

/// Returns the validation errors, or an empty string if the cluster is valid.
fn refusal(name: &str, spec: Value) -> String {
    validate_cel(&cluster(name, spec)).err().map(|errors| errors.to_string()).unwrap_or_default()
}

fn change(old: Value, new: Value) -> String {
    let (old, new) = (cluster("demo", old), cluster("demo", new));
    validate_cel_update(&new, &old).err().map(|errors| errors.to_string()).unwrap_or_default()
}

#[test]
fn good_clusters_pass() {
    for spec in [
        json!({}),
        json!({"tls": {}, "storage": {"size": "10Gi"}, "backup": {"url": "s3://b/p", "secret": "keys"}}),
        json!({"program": "etcd", "version": "3.6.14", "flags": {"quota-backend-bytes": "1"}}),
        json!({"restore": {"url": "s3://b/p", "toTime": "2026-12-20T09:42:07Z"}}),
        json!({"adopt": {"statefulSet": "etcd"}}),
        json!({"quotas": [{"prefix": "", "maxKeys": 0}, {"prefix": "/t/", "maxBytes": "1.5Gi", "eachChild": true, "mode": "warn"}]}),
        json!({"program": "etcd", "quotas": []}),
        json!({"backup": {"url": "s3://b/p"}, "restore": {"ifArchiveHasData": true}}),
        json!({"pod": {
            "env": [{"name": "HTTPS_PROXY", "value": "http://proxy:3128"}, {"name": "ETCDCTL_USER", "value": "u"}],
            "volumes": [{"name": "aws", "secret": {"secretName": "s"}}],
            "volumeMounts": [{"name": "aws", "mountPath": "/home/etcd/.aws"}, {"name": "aws", "mountPath": "/etc/etcd/jwt/"}],
        }}),
        json!({"auth": {
            "users": [{"name": "alice", "passwordSecret": "s", "roles": ["app", "root"]}],
            "roles": [{"name": "app", "permissions": [{"access": "ReadWrite", "prefix": "/app/"}]}],
        }}),
    ] {
        assert_eq!(refusal("demo", spec.clone()), "", "{spec}");
    }
}

#[test]
fn invalid_specs_are_refused_with_advice() {
    let check = |spec: Value, expected: &str| {
        let refusal = refusal("demo", spec.clone());
        assert!(refusal.contains(expected), "{spec}: {refusal}");
    };
    check(json!({"flags": {"data-dir": "/"}}), "set by the operator");
    check(json!({"flags": {"data-dir=/x": ""}}), "names of flags");
    check(json!({"tls": {"secret": "demo-member"}}), "reserved for the operator");
    check(json!({"program": "etcd", "backup": {"url": "s3://b/p"}}), "needs program: retcd");
    check(json!({"restore": {"toRevision": 1}}), "needs a url");
    check(
        json!({"restore": {"url": "s3://b/p", "toRevision": 1, "toMark": "m"}}),
        "choose one of toRevision",
    );
    check(json!({"tls": {"secret": "s", "issuer": {"name": "i"}}}), "choose one of secret and issuer");
    check(json!({"tls": {"secret": "s", "extraNames": ["a.example"]}}), "issue it with those names");
    check(json!({"adopt": {"statefulSet": "demo"}}), "different names");
    check(json!({"quotas": [{"prefix": "/a/"}]}), "set maxKeys, maxBytes or writeRate");
    check(json!({"quotas": [{"prefix": "__retcd/quota/a", "maxKeys": 1}]}), "cannot be limited");
    // In Kubernetes, 500m is half a byte.
    for size in ["500m", "20%", "1.5", "-1"] {
        check(json!({"quotas": [{"prefix": "/a/", "maxBytes": size}]}), "such as 500Mi");
        check(json!({"quotas": [{"prefix": "/a/", "writeRate": size}]}), "such as 100Ki");
    }
    check(json!({"program": "etcd", "quotas": [{"prefix": "/a/", "maxKeys": 1}]}), "only retcd enforces");
    check(json!({"version": "v3.6.4"}), "without a leading v");
    check(json!({"storage": {"size": "1.5Gi"}}), "write 1536Mi");
    check(json!({"restore": {"url": "s3://b/p", "toMark": "m", "ifArchiveHasData": true}}), "newest state");
    for name in ["ETCD_FORCE_NEW_CLUSTER", "ETCD_DATA_DIR", "ETCD_CONFIG_FILE"] {
        check(json!({"pod": {"env": [{"name": name, "value": "x"}]}}), "use spec.flags");
    }
    check(json!({"pod": {"volumes": [{"name": "data", "emptyDir": {}}]}}), "reserved");
    check(json!({"pod": {"volumes": [{"name": "v"}]}}), "choose one of secret");
    check(
        json!({"pod": {"volumeMounts": [{"name": "data", "mountPath": "/m"}]}}),
        "must name one of volumes",
    );
    for path in [
        "/var/lib/etcd",
        "/var/lib/etcd/data",
        "/etc/etcd/tls/",
        "/var//lib/etcd",
        "/x/../var/lib/etcd",
        "var/lib/etcd",
    ] {
        let mounts = json!([{"name": "v", "mountPath": path}]);
        check(
            json!({"pod": {"volumes": [{"name": "v", "emptyDir": {}}], "volumeMounts": mounts}}),
            "mountPath",
        );
    }
    let user = json!({"name": "alice", "passwordSecret": "s", "roles": ["app"]});
    check(json!({"auth": {"users": [user]}}), "not in roles");
    let role = |permission: Value| json!({"auth": {"roles": [{"name": "app", "permissions": [permission]}]}});
    check(role(json!({"access": "Read"})), "choose one of key and prefix");
    check(role(json!({"access": "Read", "prefix": "a", "rangeEnd": "b"})), "rangeEnd requires key");
    for name in ["1demo", "demo-peers", "a-name-that-is-longer-than-forty-characters-is"] {
        assert!(refusal(name, json!({})).contains("the name must"), "{name}");
    }
}

#[test]
fn certificate_names_can_be_restricted_only_with_a_certificate_of_the_user() {
    for (tls, is_accepted) in [(json!({}), false), (json!({"secret": "own"}), true)] {
        let refusal =
            change(json!({"tls": tls}), json!({"tls": tls, "flags": {"peer-cert-allowed-cn": "etcd"}}));
        assert_eq!(refusal.is_empty(), is_accepted, "{refusal}");
    }
}

#[test]
fn immutable_fields_cannot_change() {
    assert_eq!(change(json!({"size": 1}), json!({"size": 3, "storage": {"size": "9Gi"}})), "");
    assert_eq!(change(json!({"storage": {"size": "160Ti"}}), json!({"storage": {"size": "16Gi"}})), "");
    assert_eq!(
        change(json!({"storage": {"className": "fsat"}}), json!({"storage": {"className": "fast"}})),
        ""
    );
    assert!(change(json!({}), json!({"tls": {}})).contains("cannot be switched"));
    assert!(change(json!({}), json!({"adopt": {"statefulSet": "s"}})).contains("adopt is for new clusters"));
    assert_eq!(change(json!({"adopt": {"statefulSet": "s"}}), json!({})), "");
    let backup = |cluster: &str| {
        let spec: EtcdBackupSpec = serde_json::from_value(json!({"cluster": cluster})).expect("a spec");
        EtcdBackup::new("mark", spec)
    };
    assert!(validate_cel_update(&backup("b"), &backup("a")).is_err());
}

#[test]
fn spec_restore_applies_only_to_a_new_cluster() {
    let point = |mark: &str| json!({"restore": {"url": "s3://b/p", "toMark": mark}});
    let refusal = |has_served: bool, old: Value, new: Value| {
        let status =
            EtcdClusterStatus { cluster_id: has_served.then(|| "1".to_owned()), ..Default::default() };
        let [old, new] = [old, new].map(|spec| {
            let mut cluster = cluster("demo", spec);
            cluster.status = Some(status.clone());
            cluster
        });
        validate_cel_update(&new, &old).err().map(|errors| errors.to_string()).unwrap_or_default()
    };
    assert_eq!(refusal(false, point("typo"), point("mark")), "");
    assert_eq!(refusal(true, point("mark"), json!({})), "");
    assert_eq!(refusal(true, point("mark"), point("mark")), "");
    assert!(refusal(true, point("mark"), point("other")).contains("create an EtcdRestore"));
    assert_eq!(
        refusal(true, json!({}), json!({"restore": {"url": "s3://b/p", "ifArchiveHasData": true}})),
        ""
    );
    assert!(refusal(true, json!({}), point("mark")).contains("create an EtcdRestore"));
}

#[test]
fn a_restore_has_one_source_and_is_immutable() {
    let restore = |spec: Value| {
        let spec: EtcdRestoreSpec = serde_json::from_value(spec).expect("a spec");
        EtcdRestore::new("back", spec)
    };
    for good in [json!({"cluster": "demo"}), json!({"cluster": "demo", "member": "demo-1"})] {
        assert!(validate_cel(&restore(good.clone())).is_ok(), "{good}");
        assert!(validate_cel_update(&restore(json!({"cluster": "other"})), &restore(good)).is_err());
    }
    for bad in [json!({"toMark": "m"}), json!({"url": "s3://b/p"})] {
        let mut spec = bad;
        (spec["cluster"], spec["member"]) = (json!("demo"), json!("demo-1"));
        assert!(validate_cel(&restore(spec.clone())).is_err(), "{spec}");
    }
}

#[test]
fn the_chart_has_the_current_crds() {
    let file = include_str!("../deploy/chart/crds/definitions.yaml");
    assert!(operator::command::crds().expect("they can be written") == file, "run operator/deploy/generate");
}

#[test]
fn definitions_are_small_enough_for_kubectl_apply() {
    for definition in definitions() {
        let text = serde_json::to_string(&definition).expect("it can be written");
        assert!(text.len() < 200_000, "{} bytes", text.len());
    }
}
