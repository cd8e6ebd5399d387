//! Chooses the key exchange group and the cipher suite as Go does.
//!
//! The order is set here, and not by rustls's feature `prefer-post-quantum`, which would also change the other
//! connections of a program that links this crate.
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
    Arc::new(CryptoProvider {
        cipher_suites: AES.into_iter().chain(CHACHA).filter(|suite| suites.allows(*suite)).collect(),
        kx_groups: POST_QUANTUM.into_iter().chain(CLASSICAL.iter().map(|group| group.0)).collect(),
        ..default_provider()
    })
}

/// Adapts a server's provider to one client. The server must then follow its own order of cipher suites.
pub(crate) fn for_client(provider: &CryptoProvider, hello: &ClientHello<'_>) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();

    // rustls takes the client's first usable group. Go takes a post-quantum one from anywhere in the list.
    let groups = hello.named_groups().unwrap_or_default();
    if POST_QUANTUM.iter().any(|group| groups.contains(&group.name())) {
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
