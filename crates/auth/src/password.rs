//! Password hashing with bcrypt, and a cache of successful verifications.
//!
//! Hashing is deliberately slow: tens of milliseconds at the default cost. Hash and verify on dedicated threads, never
//! on a thread that serves requests or applies entries. The cache may be used on any thread.

use std::collections::{HashSet, VecDeque};

use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use thiserror::Error;

/// The minimum bcrypt cost.
pub const MIN_COST: u32 = 4;
/// The maximum bcrypt cost.
pub const MAX_COST: u32 = 31;
/// The default bcrypt cost.
pub const DEFAULT_COST: u32 = 10;

/// The maximum password length. bcrypt ignores any further bytes.
const MAX_BYTES: usize = 72;
/// The maximum number of cached verifications.
const CACHE_CAPACITY: usize = 1024;

/// The password is so long that bcrypt would truncate it.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("bcrypt: password length exceeds 72 bytes")]
pub struct TooLong;

/// Returns the bcrypt hash of a password, in the format that etcd writes.
///
/// # Errors
/// Fails if the password is longer than 72 bytes.
///
/// # Panics
/// Panics if the cost is not between [`MIN_COST`] and [`MAX_COST`].
pub fn hash(password: impl AsRef<[u8]>, cost: u32, salt: [u8; 16]) -> Result<String, TooLong> {
    if password.as_ref().len() > MAX_BYTES {
        return Err(TooLong);
    }
    let hash =
        bcrypt::hash_with_salt(password, cost, salt).expect("the bcrypt cost was validated at startup");
    Ok(hash.format_for_version(bcrypt::Version::TwoA))
}

/// Returns whether `password` matches the stored hash. A malformed hash matches no password.
pub fn verify(stored: &[u8], password: &str) -> bool {
    let Ok(stored) = std::str::from_utf8(stored) else { return false };
    bcrypt::verify(password, stored).unwrap_or(false)
}

/// Encodes a bcrypt hash for the `hashedPassword` field of a request, which uses base64.
pub fn to_wire(hash: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(hash)
}

/// Decodes a `hashedPassword` field as leniently as etcd: line breaks and unused trailing bits are ignored.
pub(crate) fn from_wire(text: &str) -> Option<Bytes> {
    let config = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical);
    let text: Vec<u8> = text.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    GeneralPurpose::new(&alphabet::STANDARD, config).decode(text).ok().map(Bytes::from)
}

/// A cache of (stored hash, password) pairs that were recently verified.
///
/// Whether a password matches a hash never changes, so no entry becomes stale: a new password has a new hash. The cache is
/// bounded. Each pair is stored as a digest, keyed with a secret that is generated at startup. Wrong passwords are never
/// cached, so a client cannot evict entries without knowing a password.
pub struct Verified {
    key: [u8; 32],
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    digests: HashSet<[u8; 32]>,
    oldest_first: VecDeque<[u8; 32]>,
}

impl Verified {
    /// Creates an empty cache. `key` must be random and secret.
    pub fn new(key: [u8; 32]) -> Self {
        Self { key, cache: Mutex::default() }
    }

    /// Returns whether this pair was verified.
    pub fn contains(&self, stored: &[u8], password: &str) -> bool {
        let digest = self.digest(stored, password);
        self.cache.lock().digests.contains(&digest)
    }

    /// Caches a pair that was verified.
    pub fn insert(&self, stored: &[u8], password: &str) {
        let digest = self.digest(stored, password);
        let mut cache = self.cache.lock();
        if cache.digests.insert(digest) {
            cache.oldest_first.push_back(digest);
        }
        if cache.oldest_first.len() > CACHE_CAPACITY
            && let Some(oldest) = cache.oldest_first.pop_front()
        {
            cache.digests.remove(&oldest);
        }
    }

    fn digest(&self, stored: &[u8], password: &str) -> [u8; 32] {
        let mut digest = Sha256::new();
        digest.update(self.key);
        digest.update((stored.len() as u64).to_be_bytes());
        digest.update(stored);
        digest.update(password);
        digest.finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_have_upstreams_form_and_verify() {
        let text = hash("123", MIN_COST, [7; 16]).unwrap();
        assert!(text.starts_with("$2a$04$") && text.len() == 60, "{text}");
        assert!(verify(text.as_bytes(), "123") && !verify(text.as_bytes(), "124"));
        // This hash is one of bcrypt's own test vectors.
        let vector = b"$2a$06$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.";
        assert!(verify(vector, "") && !verify(vector, "a"));
        for junk in
            [&b""[..], b"\xff", b"$2a$", b"$2a$99$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s."]
        {
            assert!(!verify(junk, ""));
        }
        assert_eq!(hash("x".repeat(73), MIN_COST, [0; 16]), Err(TooLong));
        assert!(hash("x".repeat(72), MIN_COST, [0; 16]).is_ok());
    }

    #[test]
    fn the_wire_form_is_read_leniently() {
        assert_eq!(from_wire(&to_wire("$2a$x")).unwrap(), "$2a$x");
        assert_eq!(from_wire("").unwrap(), "");
        assert_eq!(from_wire("YW\nJj\r\n").unwrap(), "abc");
        assert_eq!(from_wire("YR==").unwrap(), "a");
        for junk in ["YQ", "!", "YWJj=", "YQ=="[..3].as_ref()] {
            assert_eq!(from_wire(junk), None, "{junk}");
        }
    }

    #[test]
    fn only_verified_pairs_are_cached() {
        let verified = Verified::new([1; 32]);
        verified.insert(b"hash", "pw");

        assert!(verified.contains(b"hash", "pw"));
        assert!(!verified.contains(b"hash", "pw2") && !verified.contains(b"has", "hpw"));
        assert!(!verified.contains(b"new hash", "pw"));
    }

    #[test]
    fn the_cache_is_bounded() {
        let verified = Verified::new([1; 32]);
        for number in 0..CACHE_CAPACITY + 10 {
            verified.insert(b"hash", &number.to_string());
        }
        assert_eq!(verified.cache.lock().digests.len(), CACHE_CAPACITY);
        assert!(!verified.contains(b"hash", "0") && verified.contains(b"hash", &CACHE_CAPACITY.to_string()));
    }
}
