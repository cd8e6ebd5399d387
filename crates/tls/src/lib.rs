//! TLS that behaves like etcd's: loads certificate files, performs handshakes and returns encrypted streams.
//!
//! ```text
//! Settings ─▶ Acceptor::accept(io)  ─▶ (stream, client identity)
//!          └▶ Connector::connect(io, host) ─▶ stream
//! ```
//!
//! - [`Settings`] holds the flags of one kind of listener. [`Versions`] and [`CipherSuites`] parse etcd's names.
//! - [`Acceptor`] and [`Connector`] perform handshakes. The certificate, key and revocation list are checked for
//!   changes at every handshake, so replacing them needs no restart. CAs that are added to the CA file are trusted
//!   immediately; removed ones stay trusted until a restart. Sessions are never resumed, so every connection is fully
//!   verified. An accepted connection fails once the revocation list names its certificate ([`Revocable`]).
//! - [`verify`](mod@verify) validates certificate chains. It follows Go's rules, because certificates that etcd accepts
//!   must be accepted here too: version 1 certificates and self-signed CA certificates used as leaves are valid, and
//!   expired CAs are not. AWS-LC checks the signatures.
//! - [`self_signed`] implements `--auto-tls`.
//!
//! Error messages follow Go's `crypto/tls` and `crypto/x509`, because operators are familiar with them.
//!
//! The following are deliberately not supported: TLS 1.1 and older, CBC, RC4, 3DES, RSA key exchange, session
//! resumption and OCSP.
//!
//! **Source**: etcd `client/pkg/transport/{listener,listener_tls}.go`, `client/pkg/tlsutil`; Go's
//! `crypto/x509/verify.go` (rules and messages); RFC 5280.

#![forbid(unsafe_code)]

mod accept;
mod address;
pub mod ca;
mod certificate;
mod connect;
mod constraints;
mod crypto;
mod der;
#[doc(hidden)]
pub mod expiry;
mod files;
mod generate;
mod info;
#[doc(hidden)]
pub mod inspect;
#[doc(hidden)]
pub mod issuing;
mod names;
mod negotiation;
mod new_key;
mod notices;
mod pair;
mod platform;
mod policy;
mod reload;
mod revocable;
mod revocation;
mod settings;
#[doc(hidden)]
pub mod source;
mod strict;
mod suites;
mod system_roots;
mod text;
mod trust;
pub mod verify;

pub use accept::{Acceptor, ClientIdentity, Rejected};
pub use connect::Connector;
pub use files::{FileError, common_name, unreadable};
pub use generate::{GenerateError, Generated, self_signed};
pub use info::CertificateInfo;
pub use revocable::Revocable;
pub use settings::{Report, Settings, SetupError, Versions, Warning};
pub use suites::{CipherSuites, SuiteError};
pub use text::explain;

/// The server's end of a TLS connection.
pub type ServerStream<IO> = tokio_rustls::server::TlsStream<Revocable<IO>>;
/// The client's end of a TLS connection.
pub type ClientStream<IO> = tokio_rustls::client::TlsStream<IO>;
