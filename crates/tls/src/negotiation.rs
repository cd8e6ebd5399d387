//! Chooses the key exchange group and the cipher suite as Go does.
//!
//! The order is set here, and not by rustls's feature `prefer-post-quantum`, which would also change the other
//! connections of a program that links this crate.
//!
//! A post-quantum ClientHello spans two packets, and some firewalls drop it. As in Go, `GODEBUG=tlsmlkem=0` turns those
//! groups off, for clients and servers.
//!
//! **Source**: Go's `crypto/tls/{defaults,handshake_server_tls13}.go`.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup};
use rustls::server::ClientHello;
use rustls::{Error, NamedGroup, ProtocolVersion, SupportedCipherSuite};

use crate::suites::CipherSuites;

static POST_QUANTUM: [&dyn SupportedKxGroup; 2] = [kx_group::X25519MLKEM768, kx_group::SECP256R1MLKEM768];
static CLASSICAL: [Tls12Only; 3] =
    [Tls12Only(kx_group::X25519), Tls12Only(kx_group::SECP256R1), Tls12Only(kx_group::SECP384R1)];

static AES: [SupportedCipherSuite; 6] = [
    cipher_suite::TLS13_AES_128_GCM_SHA256,
    cipher_suite::TLS13_AES_256_GCM_SHA384,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    cipher_suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
];
static CHACHA: [SupportedCipherSuite; 3] = [
    cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// Returns a rustls provider that is restricted to `suites`.
pub(crate) fn provider(suites: &CipherSuites) -> Arc<CryptoProvider> {
    provider_with(suites, &std::env::var("GODEBUG").unwrap_or_default())
}

fn provider_with(suites: &CipherSuites, go_debug: &str) -> Arc<CryptoProvider> {
    // The last setting of a name takes effect.
    let setting = go_debug.rsplit(',').find_map(|setting| setting.trim().strip_prefix("tlsmlkem="));
    let post_quantum = if setting == Some("0") { &[] } else { &POST_QUANTUM[..] };

    Arc::new(CryptoProvider {
        cipher_suites: AES.into_iter().chain(CHACHA).filter(|suite| suites.allows(*suite)).collect(),
        kx_groups: post_quantum.iter().copied().chain(CLASSICAL.iter().map(|group| group.0)).collect(),
        ..default_provider()
    })
}

/// Adapts a server's provider to one client. The server must then follow its own order of cipher suites.
pub(crate) fn for_client(provider: &CryptoProvider, hello: &ClientHello<'_>) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();

    // rustls takes the client's first usable group. Go takes a post-quantum one from anywhere in the list.
    let groups = hello.named_groups().unwrap_or_default();
    let is_enabled = |name| provider.kx_groups.iter().any(|group| group.name() == name);
    if POST_QUANTUM.iter().any(|group| groups.contains(&group.name()) && is_enabled(group.name())) {
        let classical = CLASSICAL.iter().map(|group| group as &dyn SupportedKxGroup);
        provider.kx_groups = POST_QUANTUM.into_iter().chain(classical).collect();
    }

    // A client without AES instructions lists ChaCha20 first.
    let mut offered = hello.cipher_suites().iter();
    let first = offered.find_map(|id| AES.iter().chain(&CHACHA).find(|suite| suite.suite() == *id));
    if first.is_some_and(|suite| CHACHA.contains(suite)) {
        provider.cipher_suites.sort_by_key(|suite| AES.contains(suite));
    }

    Arc::new(provider)
}

/// Keeps a group available for TLS 1.2, which has no post-quantum groups.
#[derive(Debug)]
struct Tls12Only(&'static dyn SupportedKxGroup);

impl SupportedKxGroup for Tls12Only {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        self.0.start()
    }

    fn name(&self) -> NamedGroup {
        self.0.name()
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_2
    }
}

#[cfg(test)]
mod tests {
    use rustls::server::Acceptor;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;

    const PACKET_BYTES: usize = 1400;

    fn client_hello(go_debug: &str) -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(provider_with(&CipherSuites::default(), go_debug))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let mut client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();

        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        hello
    }

    #[test]
    fn the_switch_of_go_makes_the_client_hello_fit_in_one_packet() {
        for (go_debug, fits) in [
            ("", false),
            ("tlsmlkem=0", true),
            ("madvdontneed=1,tlsmlkem=0,http2debug=1", true),
            ("tlsmlkem=0\r", true),
            ("tlsmlkem=1,tlsmlkem=0", true),
            ("tlsmlkem=0,tlsmlkem=1", false),
            ("xtlsmlkem=0", false),
        ] {
            assert_eq!(client_hello(go_debug).len() < PACKET_BYTES, fits, "{go_debug:?}");
        }
    }

    #[test]
    fn a_server_with_the_switch_keeps_its_groups_for_a_post_quantum_client() {
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut &client_hello("")[..]).unwrap();
        let Ok(Some(accepted)) = acceptor.accept() else { panic!("the ClientHello is incomplete") };

        for (go_debug, expected) in [("", NamedGroup::X25519MLKEM768), ("tlsmlkem=0", NamedGroup::X25519)] {
            let provider =
                for_client(&provider_with(&CipherSuites::default(), go_debug), &accepted.client_hello());
            let first =
                provider.kx_groups.iter().find(|group| group.usable_for_version(ProtocolVersion::TLSv1_3));
            assert_eq!(first.unwrap().name(), expected);
        }
    }
}
