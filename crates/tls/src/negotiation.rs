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

use rustls::SupportedCipherSuite;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::server::ClientHello;

use crate::suites::CipherSuites;

static POST_QUANTUM: [&dyn SupportedKxGroup; 2] = [kx_group::X25519MLKEM768, kx_group::SECP256R1MLKEM768];
static CLASSICAL: [&dyn SupportedKxGroup; 3] = [kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];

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
        kx_groups: post_quantum.iter().chain(&CLASSICAL).copied().collect(),
        ..default_provider()
    })
}

/// Adapts a server's provider to one client. The server must then follow its own order of cipher suites.
pub(crate) fn for_client(provider: &CryptoProvider, hello: &ClientHello<'_>) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();

    // Go takes a post-quantum group from anywhere in the client's list. Otherwise it takes one with a key share, or in
    // TLS 1.2 the first. Clients send a share for their first group, whereas rustls would ask for one for P-384. So rustls
    // gets only the first group of each kind, of which it prefers the post-quantum one in TLS 1.3.
    let offered = hello.named_groups().unwrap_or_default().iter();
    let common =
        offered.filter_map(|name| provider.kx_groups.iter().find(|group| group.name() == *name).copied());
    let post_quantum = common.clone().find(|group| group.name().post_quantum_secure());
    let classical = common.clone().find(|group| !group.name().post_quantum_secure());

    // Without a common group, rustls needs the whole list to send its alert.
    if post_quantum.is_some() || classical.is_some() {
        provider.kx_groups = post_quantum.into_iter().chain(classical).collect();
    }

    // A client without AES instructions lists ChaCha20 first.
    let mut offered = hello.cipher_suites().iter();
    let first = offered.find_map(|id| AES.iter().chain(&CHACHA).find(|suite| suite.suite() == *id));
    if first.is_some_and(|suite| CHACHA.contains(suite)) {
        provider.cipher_suites.sort_by_key(|suite| AES.contains(suite));
    }

    Arc::new(provider)
}

#[cfg(test)]
mod tests {
    use rustls::server::Acceptor;
    use rustls::{ClientConfig, ClientConnection, NamedGroup, RootCertStore};

    use super::*;

    const PACKET_BYTES: usize = 1400;

    fn client_hello(provider: Arc<CryptoProvider>) -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(provider)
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
            let hello = client_hello(provider_with(&CipherSuites::default(), go_debug));
            assert_eq!(hello.len() < PACKET_BYTES, fits, "{go_debug:?}");
        }
    }

    #[test]
    fn a_server_keeps_the_clients_first_group_of_each_kind() {
        use kx_group::{MLKEM768, SECP256R1, SECP256R1MLKEM768, SECP384R1, X25519, X25519MLKEM768};

        let names = |groups: &[&dyn SupportedKxGroup]| -> Vec<NamedGroup> {
            groups.iter().map(|group| group.name()).collect()
        };
        for (go_debug, offered, kept) in [
            ("", vec![X25519, SECP256R1, SECP384R1], vec![X25519]),
            ("", vec![SECP384R1, X25519], vec![SECP384R1]),
            (
                "",
                vec![SECP256R1, SECP384R1, SECP256R1MLKEM768, X25519MLKEM768],
                vec![SECP256R1MLKEM768, SECP256R1],
            ),
            ("tlsmlkem=0", vec![X25519MLKEM768, X25519, SECP384R1], vec![X25519]),
            ("tlsmlkem=0", vec![MLKEM768], CLASSICAL.to_vec()),
        ] {
            let hello = client_hello(Arc::new(CryptoProvider { kx_groups: offered, ..default_provider() }));
            let mut acceptor = Acceptor::default();
            acceptor.read_tls(&mut &hello[..]).unwrap();
            let Ok(Some(accepted)) = acceptor.accept() else { panic!("the ClientHello is incomplete") };

            let provider =
                for_client(&provider_with(&CipherSuites::default(), go_debug), &accepted.client_hello());
            assert_eq!(names(&provider.kx_groups), names(&kept));
        }
    }
}
