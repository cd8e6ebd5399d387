//! Where the client library takes its certificates from. Files are loaded again when they change.

#[derive(Clone)]
pub enum CaSource {
    Pem(Vec<u8>),
    File(String),
}

/// A certificate chain and its key.
#[derive(Clone)]
pub enum IdentitySource {
    Pem { certificate: Vec<u8>, key: Vec<u8> },
    Files { certificate: String, key: String },
}
