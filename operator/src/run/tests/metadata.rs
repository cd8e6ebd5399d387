//! Tests of the user's labels, annotations and certificate names.

use std::time::SystemTime;

use super::*;

#[tokio::test]
async fn labels_and_annotations_follow_the_spec_and_touch_no_pod_or_certificate() {
    let server = server(json!({"tls": {}, "storage": {"labels": {"old": "1"}, "annotations": {"old": "1"}}}));
    assert!(reconcile_once(&server).await);
    let metadata = |kind, name: &str| server.all(kind)[name]["metadata"].clone();
    assert_eq!(metadata("persistentvolumeclaims", "demo-1")["labels"]["old"], "1");
    let before = (server.all("pods"), server.all("secrets"));

    let extra = json!({"labels": {"old": null, "new": "1", "retcd.io/cluster": "other"},
        "annotations": {"old": null, "new": "1", "retcd.io/member": "other"}});
    server.change(
        "etcdclusters",
        "demo",
        &json!({"spec": {"storage": extra, "services": {"client": extra}}}),
    );
    server.change("persistentvolumeclaims", "demo-1", &json!({"metadata": {"labels": {"manual": "1"}}}));
    assert!(reconcile_once(&server).await);

    let volume = metadata("persistentvolumeclaims", "demo-1");
    for object in [&volume, &metadata("services", "demo")] {
        for map in [&object["labels"], &object["annotations"]] {
            assert!(map["new"] == "1" && map["old"].is_null() && !map.to_string().contains("other"), "{map}");
        }
    }
    assert_eq!(volume["labels"]["manual"], "1");
    assert!(metadata("services", "demo-peers")["annotations"].is_null());

    assert!(reconcile_once(&server).await);
    assert_eq!(metadata("persistentvolumeclaims", "demo-1"), volume);
    assert_eq!((server.all("pods"), server.all("secrets")), before);
}

#[tokio::test]
async fn extra_names_change_only_the_certificate_of_the_members() {
    let server = server(json!({"tls": {}}));
    assert!(reconcile_once(&server).await);
    let before = (server.all("pods"), part(&server, "demo-client", "tls.crt"));

    let names = ["etcd.example.org", "*.example.net", "192.0.2.1", "2001:db8::1", "a..b"];
    server.change("etcdclusters", "demo", &json!({"spec": {"tls": {"extraNames": names}}}));
    assert!(reconcile_once(&server).await);

    let (certificate, ca) = (part(&server, "demo-member", "tls.crt"), part(&server, "demo-member", "ca.crt"));
    for host in ["etcd.example.org", "a.example.net", "192.0.2.1", "2001:db8::1", "demo.shop.svc"] {
        assert!(is_issued_by(&certificate, &ca, host, SystemTime::now()), "{host}");
    }
    assert_eq!(condition(&server, "Degraded").0, "CertificateNameInvalid");
    assert_eq!((server.all("pods"), part(&server, "demo-client", "tls.crt")), before);
}

#[tokio::test]
async fn cert_manager_is_asked_for_extra_names_only_if_there_are_any() {
    for (names, last, addresses) in [
        (json!([]), "localhost", Value::Null),
        (json!(["a.example", "192.0.2.1"]), "a.example", json!(["192.0.2.1"])),
    ] {
        let server = server(json!({"tls": {"issuer": {"name": "ca"}, "extraNames": names}}));
        assert!(reconcile_once(&server).await);

        let spec = &server.all("certificates")["demo-member-issued"]["spec"];
        assert_eq!(spec["dnsNames"].as_array().unwrap().last().unwrap(), last);
        assert_eq!(spec["ipAddresses"], addresses);
    }
}

/// Another fingerprint would restart the members of every cluster.
#[test]
fn the_pod_template_is_that_of_release_0_5() {
    let spec =
        json!({"tls": {}, "backup": {"url": "s3://b/p", "secret": "keys"}, "pod": {"labels": {"a": "b"}}});
    let cluster = &EtcdCluster::new("demo", serde_json::from_value(spec).unwrap());
    let release = &settings().images.release(cluster.spec.program, "3.7", None);

    let common = crate::objects::pod::Common { cluster, release, tls: Some(("demo-member", "trust")) };
    assert_eq!(common.template(), "92a1aba9acbd47a9");
}
