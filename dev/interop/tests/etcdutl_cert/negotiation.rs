//! Compares what retcd and etcd negotiate: the version, a second ClientHello, the key exchange group, the cipher suite and the protocol.

use std::net::TcpStream;
use std::sync::Arc;

use interop::programs::{subject, upstream};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP256R1MLKEM768, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::aws_lc_rs::{DEFAULT_CIPHER_SUITES, default_provider};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

use super::Cluster;

struct Port {
    /// The distance from the client port.
    offset: u16,
    ca: &'static str,
    identity: &'static str,
    protocols: &'static [&'static str],
}

/// Each port with what etcd's own clients and peers offer there.
const PORTS: [Port; 2] = [
    Port { offset: 0, ca: "ca/ca.crt", identity: "admin/client", protocols: &["h2"] },
    Port { offset: 1, ca: "ca/peer-ca.crt", identity: "m0/peer", protocols: &[] },
];

fn describe(connection: &ClientConnection) -> String {
    format!(
        "{:?} {:?} {:?} {:?} {:?}",
        connection.protocol_version(),
        connection.handshake_kind(),
        connection.negotiated_key_exchange_group().map(|group| group.name()),
        connection.negotiated_cipher_suite(),
        connection.alpn_protocol().map(String::from_utf8_lossy),
    )
}

fn negotiate(
    cluster: &Cluster,
    port: &Port,
    provider: &CryptoProvider,
    version: &'static SupportedProtocolVersion,
) -> anyhow::Result<String> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(cluster.path(port.ca))?)?;
    let identity = cluster.path(port.identity);
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider.clone()))
        .with_protocol_versions(&[version])?
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_file(identity.with_extension("crt"))?],
            PrivateKeyDer::from_pem_file(identity.with_extension("key"))?,
        )?;
    config.alpn_protocols = port.protocols.iter().map(|name| name.as_bytes().to_vec()).collect();

    let mut connection = ClientConnection::new(Arc::new(config), "127.0.0.1".try_into()?)?;
    connection.complete_io(&mut TcpStream::connect(("127.0.0.1", cluster.client_ports[0] + port.offset))?)?;
    Ok(describe(&connection))
}

fn negotiate_as_retcd(cluster: &Cluster, port: &Port) -> anyhow::Result<String> {
    let read = |extension| std::fs::read(cluster.path(port.identity).with_extension(extension));
    let ca = std::fs::read(cluster.path(port.ca))?;
    let connector =
        tls::Connector::from_pem(Some(&ca), Some((&read("crt")?, &read("key")?)), port.protocols)?;

    interop::block_on(async {
        let socket =
            tokio::net::TcpStream::connect(("127.0.0.1", cluster.client_ports[0] + port.offset)).await?;
        Ok(describe(connector.connect(socket, "127.0.0.1").await?.get_ref().1))
    })
}

#[test]
fn retcd_negotiates_what_etcd_does() -> anyhow::Result<()> {
    let retcd = Cluster::start(&[&subject()])?;
    let etcd = Cluster::start(&[&upstream("3.7")])?;
    let groups: [&[&dyn SupportedKxGroup]; 8] = [
        &[X25519MLKEM768, X25519, SECP256R1],
        &[X25519, SECP256R1, X25519MLKEM768],
        &[SECP256R1, SECP256R1MLKEM768],
        &[X25519, SECP256R1],
        &[X25519, SECP256R1, SECP384R1],
        &[SECP256R1, SECP384R1],
        &[SECP384R1, X25519],
        &[X25519MLKEM768, X25519, SECP384R1],
    ];
    // The first list begins with AES-256, and the second with ChaCha20.
    let suites = [DEFAULT_CIPHER_SUITES.to_vec(), DEFAULT_CIPHER_SUITES.iter().rev().copied().collect()];

    for port in &PORTS {
        for (groups, suites) in groups.iter().zip(suites.iter().cycle()) {
            let offer = CryptoProvider {
                kx_groups: groups.to_vec(),
                cipher_suites: suites.clone(),
                ..default_provider()
            };
            for version in [&TLS12, &TLS13] {
                assert_eq!(
                    negotiate(&retcd, port, &offer, version)?,
                    negotiate(&etcd, port, &offer, version)?,
                    "{groups:?}"
                );
            }
        }

        let with_etcd = negotiate_as_retcd(&etcd, port)?;
        assert!(with_etcd.contains("X25519MLKEM768"), "{with_etcd}");
        assert_eq!(negotiate_as_retcd(&retcd, port)?, with_etcd);
    }
    Ok(())
}
