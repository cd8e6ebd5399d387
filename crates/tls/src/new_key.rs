//! Generates the key of each certificate that retcd issues.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

/// Returns a key on the curve P-256, which has the fastest handshakes. The default of `rcgen` is another curve.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::{ca, generate, issuing};

    #[test]
    fn generated_keys_use_p256() {
        let dir = tempfile::tempdir().unwrap();
        let automatic = generate::self_signed(dir.path(), &["127.0.0.1:2379"], 1).unwrap();
        let keys = [
            std::fs::read_to_string(automatic.key_file).unwrap(),
            issuing::ca("ca", SystemTime::now(), Duration::from_hours(1)).unwrap().key,
            ca::self_signed(&ca::Leaf::new("leaf", &[])).unwrap().key,
        ];

        for key in keys {
            assert_eq!(KeyPair::from_pem(&key).unwrap().algorithm(), &PKCS_ECDSA_P256_SHA256);
        }
    }
}
