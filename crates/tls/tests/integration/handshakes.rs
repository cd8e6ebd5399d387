//! Handshakes between our client and server: which certificates are accepted, and which errors each side reports.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use rustls::client::ResolvesClientCert;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, SignatureScheme};
use tls::ca::{Ca, Issued, Leaf, self_signed};
use tls::{Acceptor, CipherSuites, ClientIdentity, Connector, Rejected, Report, Settings, Versions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct CertDir {
    dir: tempfile::TempDir,
}

impl CertDir {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_string_lossy().into_owned()
    }

    fn settings(&self, issued: &Issued, name: &str, ca: Option<&Ca>) -> Settings {
        let (cert_file, key_file) = issued.write(self.dir.path(), name).unwrap();
        let trusted_ca_file = ca.map(|ca| ca.write(self.dir.path(), &format!("{name}-ca")).unwrap());
        Settings {
            cert_file,
            key_file,
            trusted_ca_file: trusted_ca_file.unwrap_or_default(),
            ..Settings::default()
        }
    }
}

fn quiet() -> Report {
    Arc::new(|_| {})
}

fn loopback() -> Option<SocketAddr> {
    "127.0.0.1:4242".parse().ok()
}

type HandshakeResult = (Result<ClientIdentity, Rejected>, Result<(), String>);

/// Opens a connection and exchanges a few bytes. In TLS 1.3, a client learns only then whether its certificate was
/// accepted.
async fn handshake(acceptor: &Acceptor, connector: &Connector, host: &str) -> HandshakeResult {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = async {
        let (mut stream, shown) = acceptor.accept(near, loopback()).await?;
        let mut bytes = [0; 5];
        stream.read_exact(&mut bytes).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        Ok(shown)
    };
    let client = async {
        let mut stream = connector.connect(far, host).await.map_err(|error| error.to_string())?;
        let mut bytes = Vec::new();
        let talk = async {
            stream.write_all(b"hello").await?;
            stream.flush().await?;
            stream.read_to_end(&mut bytes).await
        };
        talk.await.map_err(|error| tls::explain(&error))?;
        if bytes == b"hello" { Ok(()) } else { Err(format!("got {bytes:?}")) }
    };
    tokio::join!(server, client)
}

fn acceptor(settings: &Settings) -> Acceptor {
    Acceptor::new(settings, &["h2", "http/1.1"], quiet()).unwrap()
}

fn connector(settings: &Settings) -> Connector {
    Connector::new(settings, &["h2"], quiet()).unwrap()
}

/// Returns settings for a server and a client that trust each other.
fn pair(certs: &CertDir, ca: &Ca, client: &Leaf) -> (Settings, Settings) {
    let server = ca.issue(&Leaf::new("server", &["127.0.0.1", "localhost"])).unwrap();
    let client = ca.issue(client).unwrap();
    (certs.settings(&server, "server", Some(ca)), certs.settings(&client, "client", Some(ca)))
}

fn reasons(met: HandshakeResult) -> (String, String) {
    (met.0.unwrap_err().reason, met.1.unwrap_err())
}

#[tokio::test]
async fn both_sides_know_each_other() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, client) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    for versions in [Versions::All, Versions::Only12, Versions::Only13] {
        let server = acceptor(&Settings { versions, ..server.clone() });
        for host in ["127.0.0.1", "localhost"] {
            let (shown, talked) = handshake(&server, &connector(&client), host).await;
            assert_eq!(talked, Ok(()), "{versions:?}");
            assert_eq!(shown, Ok(ClientIdentity { certificate: true, common_name: "alice".into() }));
        }
    }
    let open = Settings { trusted_ca_file: String::new(), ..server };
    let (shown, talked) = handshake(&acceptor(&open), &connector(&client), "localhost").await;
    assert_eq!((shown, talked), (Ok(ClientIdentity::default()), Ok(())));
}

#[tokio::test]
async fn untrusted_clients_are_rejected_with_an_alert() {
    let (certs, ca, other) = (CertDir::new(), Ca::new("ca").unwrap(), Ca::new("other").unwrap());
    let (server, good) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    let now = SystemTime::now();
    let stranger = certs.settings(&other.issue(&Leaf::new("eve", &[])).unwrap(), "eve", None);
    let expired =
        Leaf { not_after: now - Duration::from_secs(60), ..Leaf::new("old", &["10.0.0.9", "old.example"]) };
    let expired = certs.settings(&ca.issue(&expired).unwrap(), "old", None);
    let only_server = Leaf { client: false, ..Leaf::new("server", &[]) };
    let only_server = certs.settings(&ca.issue(&only_server).unwrap(), "wrong", None);
    let anonymous = Settings { cert_file: String::new(), key_file: String::new(), ..good.clone() };
    let with_ca = |settings: Settings| Settings { trusted_ca_file: good.trusted_ca_file.clone(), ..settings };
    let server = acceptor(&server);
    let check = async |client: Settings, ours: &str, theirs: &str| {
        let (server, client) = reasons(handshake(&server, &connector(&with_ca(client)), "localhost").await);
        assert!(server.starts_with(ours), "{server}");
        assert_eq!(client, theirs);
    };
    let failed = "tls: failed to verify certificate: x509: certificate";
    check(
        stranger,
        &format!("{failed} signed by unknown authority"),
        "remote error: tls: unknown certificate authority",
    )
    .await;
    check(
        expired.clone(),
        &format!("{failed} has expired or is not yet valid: current time 2"),
        "remote error: tls: expired certificate",
    )
    .await;
    check(
        only_server,
        &format!("{failed} specifies an incompatible key usage"),
        "remote error: tls: bad certificate",
    )
    .await;
    check(anonymous, "tls: client didn't provide a certificate", "remote error: tls: certificate required")
        .await;
    let (rejected, _) = handshake(&server, &connector(&with_ca(expired)), "localhost").await;
    let rejected = rejected.unwrap_err();
    assert_eq!(rejected.server_name, "localhost");
    assert_eq!(rejected.names, Some((vec!["10.0.0.9".to_owned()], vec!["old.example".to_owned()])));
    assert!(!rejected.is_silent);
}

#[tokio::test]
async fn clients_verify_the_server() {
    let (certs, ca, other) = (CertDir::new(), Ca::new("ca").unwrap(), Ca::new("other").unwrap());
    let server = ca.issue(&Leaf::new("localhost", &["10.0.0.1", "*.example"])).unwrap();
    let server = acceptor(&certs.settings(&server, "server", None));
    let trusting = |ca: &Ca| Settings {
        trusted_ca_file: ca.write(certs.dir.path(), "trusted").unwrap(),
        ..Settings::default()
    };
    let check = async |settings: Settings, host: &str, expected: &str| {
        let (rejected, talked) = handshake(&server, &connector(&settings), host).await;
        assert_eq!(talked.unwrap_err(), format!("tls: failed to verify certificate: x509: {expected}"));
        assert!(rejected.unwrap_err().reason.starts_with("remote error: tls: bad certificate"));
    };
    check(trusting(&other), "10.0.0.1", "certificate signed by unknown authority").await;
    check(trusting(&ca), "10.0.0.2", "certificate is valid for 10.0.0.1, not 10.0.0.2").await;
    check(trusting(&ca), "a.b.example", "certificate is valid for *.example, not a.b.example").await;
    // The common name is not treated as a host name.
    check(trusting(&ca), "localhost", "certificate is valid for *.example, not localhost").await;
    assert_eq!(handshake(&server, &connector(&trusting(&ca)), "a.example").await.1, Ok(()));
    let blind = Settings { insecure_skip_verify: true, ..trusting(&other) };
    assert_eq!(handshake(&server, &connector(&blind), "nobody").await.1, Ok(()));
}

/// Records the CA names that a server sends, and presents no certificate.
#[derive(Debug, Default)]
struct Asked(Mutex<Vec<Vec<u8>>>);

impl ResolvesClientCert for Asked {
    fn resolve(&self, names: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        *self.0.lock().unwrap() = names.iter().map(|name| name.to_vec()).collect();
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Java's key managers, browsers and Windows use these names to choose a client certificate.
#[tokio::test]
async fn servers_send_the_names_of_trusted_cas() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, _) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap()).unwrap();
    let asked = Arc::new(Asked::default());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(asked.clone());
    let client = tokio_rustls::TlsConnector::from(Arc::new(client));
    for versions in [Versions::Only12, Versions::Only13] {
        let trusted_ca_file = ca.write(certs.dir.path(), "trusted").unwrap();
        let server =
            acceptor(&Settings { versions, trusted_ca_file: trusted_ca_file.clone(), ..server.clone() });
        let heard = async || {
            let (near, far) = tokio::io::duplex(1 << 16);
            let connect = client.connect("localhost".try_into().unwrap(), far);
            assert!(tokio::join!(server.accept(near, None), async { drop(connect.await) }).0.is_err());
            asked.0.lock().unwrap().clone()
        };
        let name =
            |name: &str| [b"\x30\x0d\x31\x0b\x30\x09\x06\x03\x55\x04\x03\x0c\x02", name.as_bytes()].concat();
        assert_eq!(heard().await, [name("ca")]);
        let more = Ca::new("cb").unwrap();
        fs::write(&trusted_ca_file, format!("{}{}", ca.pem(), more.pem())).unwrap();
        assert_eq!(heard().await, [name("ca"), name("cb")]);
    }
}

#[tokio::test]
async fn names_are_demanded_on_both_sides() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, client) = pair(&certs, &ca, &Leaf::new("alice", &["alice.example"]));
    let by_name = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    let cns = Settings { allowed_cns: by_name(&["bob", "alice"]), ..server.clone() };
    assert_eq!(handshake(&acceptor(&cns), &connector(&client), "localhost").await.1, Ok(()));
    let hosts = Settings { allowed_hostnames: by_name(&["alice.example"]), ..server.clone() };
    assert_eq!(handshake(&acceptor(&hosts), &connector(&client), "localhost").await.1, Ok(()));
    for strict in [
        Settings { allowed_cns: by_name(&["bob"]), ..server.clone() },
        Settings { allowed_hostnames: by_name(&["bob.example"]), ..server.clone() },
    ] {
        let (ours, theirs) = reasons(handshake(&acceptor(&strict), &connector(&client), "localhost").await);
        assert_eq!(ours, "client certificate authentication failed");
        assert_eq!(theirs, "remote error: tls: bad certificate");
    }
    let picky = Settings { allowed_cns: by_name(&["another-server"]), ..client };
    let (rejected, talked) = handshake(&acceptor(&server), &connector(&picky), "localhost").await;
    assert_eq!(talked.unwrap_err(), "client certificate authentication failed");
    assert_eq!(rejected.unwrap_err().reason, "remote error: tls: bad certificate");
    let both = Settings { allowed_cns: by_name(&["a"]), allowed_hostnames: by_name(&["b"]), ..server };
    assert!(Acceptor::new(&both, &[], quiet()).unwrap_err().to_string().contains("mutually exclusive"));
}

#[tokio::test]
async fn the_revocation_list_is_read_at_each_handshake() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, client) = pair(&certs, &ca, &Leaf { serial: 0x00ab_cdef, ..Leaf::new("alice", &[]) });
    let server = Settings { crl_file: certs.text("list.crl"), ..server };
    let (server, client) = (acceptor(&server), connector(&client));
    let list = certs.path("list.crl");
    let missing = reasons(handshake(&server, &client, "localhost").await).0;
    assert!(missing.ends_with("list.crl: no such file or directory"), "{missing}");
    fs::write(&list, ca.revoke(&[5, 6]).unwrap()).unwrap();
    assert_eq!(handshake(&server, &client, "localhost").await.1, Ok(()));
    fs::write(&list, ca.revoke(&[5, 0x00ab_cdef]).unwrap()).unwrap();
    let (ours, theirs) = reasons(handshake(&server, &client, "localhost").await);
    assert_eq!(ours, "transport: certificate serial abcdef revoked");
    assert_eq!(theirs, "remote error: tls: revoked certificate");
    fs::write(&list, b"-----BEGIN").unwrap();
    let malformed = reasons(handshake(&server, &client, "localhost").await).0;
    assert!(malformed.starts_with("x509: malformed crl: ") && malformed.contains("list.crl"), "{malformed}");
}

/// Regression test: the open connections of a revoked certificate kept their access.
#[tokio::test]
async fn a_reloaded_list_closes_only_the_connections_that_it_names() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, alice) = pair(&certs, &ca, &Leaf { serial: 5, ..Leaf::new("alice", &[]) });
    let bob =
        certs.settings(&ca.issue(&Leaf { serial: 6, ..Leaf::new("bob", &[]) }).unwrap(), "bob", Some(&ca));
    let server = Settings { crl_file: certs.text("list.crl"), ..server };
    fs::write(&server.crl_file, ca.revoke(&[7]).unwrap()).unwrap();

    let (sink, mut warnings) = tokio::sync::mpsc::unbounded_channel();
    let report: Report = Arc::new(move |warning| drop(sink.send(warning.text.clone())));
    let acceptor = Acceptor::new(&server, &["h2"], report).unwrap();
    let connect = async |settings: &Settings| {
        let ((near, far), connector) = (tokio::io::duplex(1 << 16), connector(settings));
        let (accepted, connected) =
            tokio::join!(acceptor.accept(near, None), connector.connect(far, "localhost"));
        (accepted.unwrap().0, connected.unwrap())
    };
    let (mut alice, mut bob) = (connect(&alice).await, connect(&bob).await);

    // The list that is cut off names alice.
    let list = ca.revoke(&[5]).unwrap();
    fs::write(&server.crl_file, &list[..list.len() - 1]).unwrap();
    assert!(warnings.recv().await.unwrap().starts_with("failed to reload the CRL"));
    alice.1.write_u8(1).await.unwrap();
    assert_eq!(alice.0.read_u8().await.unwrap(), 1);

    // The revocation wakes a read that is waiting.
    fs::write(&server.crl_file, list).unwrap();
    assert_eq!(alice.0.read_u8().await.unwrap_err().to_string(), "the certificate was revoked");
    assert!(alice.0.write_u8(2).await.is_err() || alice.0.flush().await.is_err());

    bob.1.write_u8(3).await.unwrap();
    assert_eq!(bob.0.read_u8().await.unwrap(), 3);
}

#[tokio::test]
async fn a_version_1_crl_rejects_only_the_revoked_certificate() {
    for (serial, is_accepted) in [(0x00ab_cdef, false), (7, true)] {
        let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
        let (server, client) = pair(&certs, &ca, &Leaf { serial, ..Leaf::new("alice", &[]) });
        let server = Settings { crl_file: certs.text("list.crl"), ..server };
        let warns = || server.notices().iter().any(|notice| notice.text.contains("CRL"));
        assert!(warns(), "the file is missing");

        // `openssl ca -gencrl` wrote this list, with a configuration that has no CRL number.
        fs::write(&server.crl_file, include_str!("version-1.crl")).unwrap();
        assert!(!warns());
        let outcome = handshake(&acceptor(&server), &connector(&client), "localhost").await;
        assert_eq!(outcome.1.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn replaced_certificates_are_used_at_once() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, client) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let sink = warnings.clone();
    let report: Report = Arc::new(move |warning| sink.lock().unwrap().push(warning.text.clone()));
    let acceptor = Acceptor::new(&server, &["h2"], report.clone()).unwrap();
    let connector = Connector::new(&client, &["h2"], report).unwrap();
    let works = async |host: &str| handshake(&acceptor, &connector, host).await.1;
    assert_eq!(works("localhost").await, Ok(()));
    assert!(works("renewed").await.is_err());
    // While only the certificate has been replaced, the old certificate and key stay in use.
    let renewed = ca.issue(&Leaf::new("server", &["renewed"])).unwrap();
    fs::write(&server.cert_file, &renewed.cert).unwrap();
    assert_eq!(works("localhost").await, Ok(()));
    assert_eq!(works("localhost").await, Ok(()));
    fs::write(&server.key_file, &renewed.key).unwrap();
    assert_eq!(works("renewed").await, Ok(()));
    fs::remove_file(&server.cert_file).unwrap();
    assert_eq!(works("renewed").await, Ok(()));
    assert_eq!(
        *warnings.lock().unwrap(),
        ["failed to create peer certificate", "failed to find peer cert files"]
    );
    // A client reloads its certificate in the same way.
    let bob = ca.issue(&Leaf::new("bob", &[])).unwrap();
    bob.write(certs.dir.path(), "client").unwrap();
    let shown = handshake(&acceptor, &connector, "renewed").await.0.unwrap();
    assert_eq!(shown.common_name, "bob");
}

#[tokio::test]
async fn a_client_address_must_match_its_certificate() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let check = async |hosts: &[&str], expected: Result<(), &str>| {
        let (server, client) = pair(&certs, &ca, &Leaf::new("peer", hosts));
        let server = acceptor(&Settings { check_client_address: true, ..server });
        let met = handshake(&server, &connector(&client), "localhost").await.0;
        match (met, expected) {
            (Ok(_), Ok(())) => {}
            (Err(rejected), Err(text)) => assert!(rejected.reason.starts_with(text), "{}", rejected.reason),
            (met, expected) => panic!("{hosts:?}: {met:?} instead of {expected:?}"),
        }
    };
    check(&[], Ok(())).await;
    check(&["127.0.0.1"], Ok(())).await;
    check(&["10.0.0.1", "localhost"], Ok(())).await;
    check(&["10.0.0.1"], Err("x509: certificate is valid for 10.0.0.1, not 127.0.0.1")).await;
    check(&["peer.invalid"], Err("tls: \"127.0.0.1\" does not match any of DNSNames [\"peer.invalid\"]"))
        .await;
}

#[tokio::test]
async fn self_signed_certificates_are_accepted() {
    let certs = CertDir::new();
    // `openssl req -x509` generates a self-signed CA certificate that is also used as the leaf.
    let made = self_signed(&Leaf { ca: true, ..Leaf::new("", &["localhost"]) }).unwrap();
    let server = certs.settings(&made, "self", None);
    let client = Settings { trusted_ca_file: server.cert_file.clone(), ..Settings::default() };
    assert_eq!(handshake(&acceptor(&server), &connector(&client), "localhost").await.1, Ok(()));
    // Also test a self-signed certificate without the CA flag, and a CA certificate signed by another CA.
    let plain = self_signed(&Leaf::new("", &["localhost"])).unwrap();
    let server = certs.settings(&plain, "plain", None);
    let client = Settings { trusted_ca_file: server.cert_file.clone(), ..Settings::default() };
    assert_eq!(handshake(&acceptor(&server), &connector(&client), "localhost").await.1, Ok(()));
    let root = Ca::new("root").unwrap();
    let sub = root.issue(&Leaf { ca: true, ..Leaf::new("sub", &["localhost"]) }).unwrap();
    let server = certs.settings(&sub, "sub", None);
    let trusted_ca_file = root.write(certs.dir.path(), "root").unwrap();
    let client = Settings { trusted_ca_file, ..Settings::default() };
    assert_eq!(handshake(&acceptor(&server), &connector(&client), "localhost").await.1, Ok(()));
}

#[tokio::test]
async fn chains_are_followed_through_shown_intermediates() {
    let (certs, root) = (CertDir::new(), Ca::new("root").unwrap());
    let (one, other) = (root.intermediate("one").unwrap(), Ca::new("one").unwrap());
    let mut issued = one.issue(&Leaf::new("", &["localhost"])).unwrap();
    let alone = certs.settings(&issued, "alone", None);
    issued.cert = format!("{}{}{}", issued.cert, other.pem(), one.pem());
    let chained = certs.settings(&issued, "chained", None);
    let trusted_ca_file = root.write(certs.dir.path(), "root").unwrap();
    let client = connector(&Settings { trusted_ca_file, ..Settings::default() });
    assert_eq!(handshake(&acceptor(&chained), &client, "localhost").await.1, Ok(()));
    let error = handshake(&acceptor(&alone), &client, "localhost").await.1.unwrap_err();
    assert_eq!(error, "tls: failed to verify certificate: x509: certificate signed by unknown authority");
}

/// Version 1 certificates, which `openssl x509 -req` used to generate by default. These were made with OpenSSL 3.0 and
/// are valid until 2126.
#[tokio::test]
async fn version_one_certificates_are_accepted() {
    let certs = CertDir::new();
    let data = |name: &str| format!("{}/tests/data/{name}", env!("CARGO_MANIFEST_DIR"));
    let server = Ca::new("ca").unwrap().issue(&Leaf::new("", &["localhost"])).unwrap();
    let mut server = certs.settings(&server, "server", None);
    let trusted_ca_file = server.cert_file.clone();
    server.trusted_ca_file = data("v1-ca.crt");
    let client = Settings {
        cert_file: data("v1-client.crt"),
        key_file: data("v1-client.key"),
        trusted_ca_file,
        ..Settings::default()
    };
    let (shown, talked) = handshake(&acceptor(&server), &connector(&client), "localhost").await;
    assert_eq!(talked, Ok(()));
    assert_eq!(shown.unwrap().common_name, "v1-client");
}

#[tokio::test]
async fn garbage_and_silence_are_told_apart() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, _) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    let server = acceptor(&server);
    let check = async |bytes: &[u8]| {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        far.write_all(bytes).await.unwrap();
        drop(far);
        server.accept(near, None).await.unwrap_err()
    };
    assert_eq!(
        check(b"GET / HTTP/1.1\r\n\r\n").await.reason,
        "tls: first record does not look like a TLS handshake"
    );
    let silent = check(b"").await;
    assert_eq!((silent.reason.as_str(), silent.is_silent), ("EOF", true));
    let mut random = 1_u64;
    for len in [1_usize, 5, 6, 100, 5000] {
        let mut bytes: Vec<u8> = std::iter::repeat_with(|| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 56) as u8
        })
        .take(len)
        .collect();
        check(&bytes).await;
        bytes.splice(..bytes.len().min(3), [22, 3, 1]);
        check(&bytes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_that_stalls_ends() {
    let (certs, ca) = (CertDir::new(), Ca::new("ca").unwrap());
    let (server, _) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    let (near, _far) = tokio::io::duplex(16);
    let rejected = acceptor(&server).accept(near, None).await.unwrap_err();
    assert_eq!(rejected.reason, "i/o timeout");
}

#[test]
fn mistakes_are_named() {
    let (certs, ca, other) = (CertDir::new(), Ca::new("ca").unwrap(), Ca::new("other").unwrap());
    let (server, _) = pair(&certs, &ca, &Leaf::new("alice", &[]));
    let other = certs.settings(&other.issue(&Leaf::new("", &[])).unwrap(), "other", None);
    let error = |settings: Settings| Acceptor::new(&settings, &[], quiet()).unwrap_err().to_string();
    let missing = Settings { cert_file: "/nowhere/a.crt".into(), ..server.clone() };
    assert_eq!(error(missing), "open /nowhere/a.crt: no such file or directory");
    let half = Settings { key_file: String::new(), cert_file: "a".into(), ..server.clone() };
    assert_eq!(error(half), "KeyFile and CertFile must both be present[key: , cert: a]");
    let half = Settings { client_cert_file: "c".into(), ..server.clone() };
    assert_eq!(
        error(half),
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: c]"
    );
    let mixed = Settings { key_file: other.key_file.clone(), ..server.clone() };
    assert!(error(mixed).starts_with("tls: private key does not match public key: "));
    let swapped = Settings { key_file: other.cert_file, ..server.clone() };
    assert!(
        error(swapped)
            .starts_with("tls: found a certificate rather than a key in the PEM for the private key: ")
    );
    let no_ca = Settings { trusted_ca_file: "/nowhere/ca".into(), ..server.clone() };
    assert_eq!(error(no_ca), "open /nowhere/ca: no such file or directory");
    let only13 = CipherSuites::from_names(&["TLS_AES_128_GCM_SHA256"]).unwrap();
    let nothing = Settings { suites: only13, versions: Versions::Only12, ..server };
    assert!(error(nothing).contains("no cipher suite is left"));
}

#[tokio::test]
async fn pem_text_works_like_files_even_with_a_server_that_is_limited_to_tls_1_2() {
    let ca = Ca::new("ca").unwrap();
    let issued = ca.issue(&Leaf::new("both", &["localhost"])).unwrap();
    let dir = CertDir::new();
    let server =
        acceptor(&Settings { versions: Versions::Only12, ..dir.settings(&issued, "server", Some(&ca)) });
    let from_pem = |ca: &str, key: &str| {
        Connector::from_pem(Some(ca.as_bytes()), Some((issued.cert.as_bytes(), key.as_bytes())), &[])
    };

    let (identity, result) = handshake(&server, &from_pem(ca.pem(), &issued.key).unwrap(), "localhost").await;
    assert_eq!(result, Ok(()));
    assert_eq!(identity.unwrap().common_name, "both");

    assert!(from_pem("", &issued.key).unwrap_err().to_string().contains("no certificate in the CA text"));
    assert!(from_pem(ca.pem(), "").unwrap_err().to_string().contains("no key in the key text"));
}
