//! A tolerant parser for certificate and key files.
//!
//! - [`Text`] finds the PEM blocks in a file. It tolerates the usual damage from editors and copying: byte order marks,
//!   UTF-16, foreign line endings, a missing newline between two blocks, and surrounding text.
//! - [`PrivateKey`] and [`PublicKey`] determine a key's algorithm from its bytes, because PEM labels are often wrong.
//! - If a file has nothing usable, [`Text::lacks`] and [`Kind`] describe what it contains instead and how to fix it.
//!
//! This crate performs no cryptography and does not validate certificates.
//!
//! The PEM reader of `rustls-pki-types` cannot replace [`Text`]. After a block without an END line, it loses the next,
//! intact block, which Go reads. It also skips the indented blocks and OpenSSL labels with which members start, and does
//! not say what it has skipped, which the check of a CRL file needs. `pkcs8` reads neither PKCS #1 nor SEC 1, which
//! cfssl and kubeadm write.
//!
//! **Source**: RFC 7468 (PEM), RFC 5915 and 5208 (keys), RFC 8017 (RSA). Go's `encoding/pem` determines what is
//! skipped.

#![forbid(unsafe_code)]

pub mod der;
mod key;
mod pem;

pub use key::{Kind, PrivateKey, PublicKey};
pub use pem::Gap;
pub use pem::{Block, Broken, Text};
