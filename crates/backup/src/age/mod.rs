//! Public-key encryption in the `age` format. The uploading member needs no secret and cannot read its own uploads.
//!
//! ```text
//! header    the file key, encrypted for each recipient; see `header`
//! nonce     16 bytes
//! payload   pieces of 64 KiB, each with a 16-byte tag; the last piece is flagged, and only it may be shorter
//! ```
//! Keys are X25519 (`age1…`) or post-quantum hybrids (`age1pq1…`). `age -d` decrypts our objects as well.
//!
//! Passphrases, plugins and ASCII armor are not supported. The `age` crate is not used because it has about a hundred
//! dependencies, mostly for localization. The primitives come from AWS-LC, except X-Wing, which AWS-LC does not offer.
//!
//! **Source**: <https://c2sp.org/age>, and its test vectors.

mod bech32;
mod header;
mod hybrid;

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::agreement::{PrivateKey, X25519};
use aws_lc_rs::{hkdf, rand};

const PIECE_LEN: usize = 64 << 10;
const TAG_LEN: usize = 16;
const STREAM_NONCE_LEN: usize = 16;
/// The maximum header length, which is enough for thousands of recipients.
const LONGEST_HEADER: usize = 1 << 20;
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// An encryption or decryption failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgeError {
    /// The data is not an `age` file, or its header is damaged.
    #[error("the data is not encrypted with age, or its header is damaged")]
    Header,
    /// None of the identities matches a recipient.
    #[error(
        "the object is encrypted, and no matching private key was given: pass the private key file with --identity"
    )]
    NoKey,
    /// The header was modified.
    #[error("the encryption header was modified: its MAC does not match")]
    Mac,
    /// The payload was modified or truncated.
    #[error("the encrypted content is damaged or truncated")]
    Payload,
    /// The cryptographic library returned an error.
    #[error("the cryptographic library failed")]
    Crypto,
}

/// The text is not a valid `age` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid age key: a public key begins with age1, a private key with AGE-SECRET-KEY-")]
pub struct KeyError;

/// Why a file of private keys cannot be used. No message repeats a line, which may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    #[error(
        "the file has no private key: pass the file that age-keygen wrote, with a line that begins with AGE-SECRET-KEY-"
    )]
    NoKey,
    #[error(
        "the private key is inside a comment, probably because line breaks were lost: put it on a line of its own"
    )]
    InComment,
    #[error("the file is itself encrypted: decrypt it with `age -d` first")]
    Encrypted,
    #[error(
        "line {0} is a public key: pass the file with the private key, which begins with AGE-SECRET-KEY-"
    )]
    Public(usize),
    #[error(
        "the private key on line {0} has a wrong checksum: check it for a typo, a line break or extra text"
    )]
    Mistyped(usize),
    #[error("line {0} is neither a comment nor an age private key, which begins with AGE-SECRET-KEY-")]
    Other(usize),
}

impl KeyFileError {
    fn of_line(line: &str, number: usize) -> Self {
        if line.starts_with("age1") {
            Self::Public(number)
        } else if line.starts_with(SECRET_PREFIX) {
            Self::Mistyped(number)
        } else if line.starts_with("age-encryption.org/") || line.contains("AGE ENCRYPTED FILE") {
            Self::Encrypted
        } else {
            Self::Other(number)
        }
    }
}

/// A public key: `age1…`, or `age1pq1…` for a post-quantum one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient(PublicKey);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a Recipient is Copy, and a member has only a few")]
enum PublicKey {
    X25519([u8; 32]),
    Hybrid(hybrid::PublicKey),
}

impl FromStr for Recipient {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let hybrid = || bech32::decode("age1pq", text).filter(hybrid::is_valid).map(PublicKey::Hybrid);
        bech32::decode("age", text).map(PublicKey::X25519).or_else(hybrid).map(Self).ok_or(KeyError)
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match &self.0 {
            PublicKey::X25519(key) => bech32::encode("age", key),
            PublicKey::Hybrid(key) => bech32::encode("age1pq", key),
        })
    }
}

/// A private key: `AGE-SECRET-KEY-1…`, or `AGE-SECRET-KEY-PQ-1…` for a post-quantum one.
#[derive(Clone)]
pub struct Identity {
    secret: [u8; 32],
    public: PublicKey,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.recipient())
    }
}

impl FromStr for Identity {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        if let Some(secret) = bech32::decode("age-secret-key-pq-", text) {
            return Ok(Self { secret, public: PublicKey::Hybrid(hybrid::public_key(&secret)) });
        }
        let secret: [u8; 32] = bech32::decode("age-secret-key-", text).ok_or(KeyError)?;
        let private = PrivateKey::from_private_key(&X25519, &secret).map_err(|_| KeyError)?;
        let public = private.compute_public_key().map_err(|_| KeyError)?;
        Ok(Self { secret, public: PublicKey::X25519(public.as_ref().try_into().map_err(|_| KeyError)?) })
    }
}

impl Identity {
    /// Parses a file in the format of `age-keygen`: one key per line, and comment lines that start with `#`. Plugin
    /// keys are skipped, so that they do not make the other keys in the file unusable.
    ///
    /// # Errors
    /// A line is not a valid key, or the file has no key.
    pub fn read_all(text: &str) -> Result<Vec<Self>, KeyFileError> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if !line.is_empty() && !line.starts_with('#') && !line.starts_with("AGE-PLUGIN-") {
                keys.push(line.parse().map_err(|_| KeyFileError::of_line(line, number))?);
            }
        }

        match keys[..] {
            [] if text.contains(SECRET_PREFIX) => Err(KeyFileError::InComment),
            [] => Err(KeyFileError::NoKey),
            _ => Ok(keys),
        }
    }

    /// Returns the matching public key.
    pub fn recipient(&self) -> Recipient {
        Recipient(self.public)
    }
}

fn derive(secret: &[u8], salt: &[u8], info: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let expanded = extracted.expand(&[info], hkdf::HKDF_SHA256).and_then(|expanded| expanded.fill(&mut key));
    expanded.expect("HKDF can derive 32 bytes");
    key
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has 32 bytes"))
}

/// Encrypts `content`. The key must not be used again.
fn seal_once(key: &[u8; 32], nonce: [u8; NONCE_LEN], content: &[u8]) -> Result<Vec<u8>, AgeError> {
    let mut out = content.to_vec();
    let nonce = Nonce::assume_unique_for_key(nonce);
    cipher(key).seal_in_place_append_tag(nonce, Aad::empty(), &mut out).map_err(|_| AgeError::Crypto)?;
    Ok(out)
}

fn open_once(key: &[u8; 32], nonce: [u8; NONCE_LEN], sealed: &[u8]) -> Option<Vec<u8>> {
    let mut out = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key(nonce);
    let len = cipher(key).open_in_place(nonce, Aad::empty(), &mut out).ok()?.len();
    out.truncate(len);
    Some(out)
}

/// The cipher and the piece counter of a payload.
struct Pieces {
    key: LessSafeKey,
    next: u64,
}

impl Pieces {
    fn new(file_key: &[u8], nonce: &[u8]) -> Self {
        Self { key: cipher(&derive(file_key, nonce, b"payload")), next: 0 }
    }

    /// Returns the next nonce: an 11-byte counter, and one byte that flags the last piece.
    fn nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&self.next.to_be_bytes());
        nonce[11] = is_last.into();
        self.next += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    fn open<'p>(&mut self, piece: &'p mut [u8], is_last: bool) -> Result<&'p [u8], AgeError> {
        let nonce = self.nonce(is_last);
        let opened = self.key.open_in_place(nonce, Aad::empty(), piece);
        opened.map(|content| &*content).map_err(|_| AgeError::Payload)
    }
}

/// A streaming encryptor.
pub struct Sealer {
    pieces: Pieces,
    waiting: Vec<u8>,
    out: Vec<u8>,
}

impl Sealer {
    /// Starts a file that each of the recipients can decrypt.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn new(recipients: &[Recipient]) -> Result<Self, AgeError> {
        let (mut file_key, mut nonce) = ([0; header::FILE_KEY_LEN], [0; STREAM_NONCE_LEN]);
        rand::fill(&mut file_key).and_then(|()| rand::fill(&mut nonce)).map_err(|_| AgeError::Crypto)?;
        let mut out = header::write(recipients, &file_key)?;
        out.extend_from_slice(&nonce);
        Ok(Self { pieces: Pieces::new(&file_key, &nonce), waiting: Vec::new(), out })
    }

    /// Adds plaintext, and returns the ciphertext that is ready.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn push(&mut self, mut content: &[u8]) -> Result<Vec<u8>, AgeError> {
        // A full piece is buffered until more data arrives, because it may be the last one.
        while self.waiting.len() + content.len() > PIECE_LEN {
            let (part, rest) = content.split_at(PIECE_LEN - self.waiting.len());
            self.waiting.extend_from_slice(part);
            self.seal(false)?;
            content = rest;
        }
        self.waiting.extend_from_slice(content);
        Ok(std::mem::take(&mut self.out))
    }

    /// Finishes the file, and returns the remaining ciphertext.
    ///
    /// # Errors
    /// The cryptographic library failed.
    pub fn finish(mut self) -> Result<Vec<u8>, AgeError> {
        self.seal(true)?;
        Ok(self.out)
    }

    fn seal(&mut self, is_last: bool) -> Result<(), AgeError> {
        let nonce = self.pieces.nonce(is_last);
        let sealed = self.pieces.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut self.waiting);
        sealed.map_err(|_| AgeError::Crypto)?;
        self.out.append(&mut self.waiting);
        Ok(())
    }
}

/// A streaming decryptor.
pub struct Opener<'a> {
    identities: &'a [Identity],
    /// `None` until the header and the nonce have been read.
    pieces: Option<Pieces>,
    waiting: Vec<u8>,
}

impl<'a> Opener<'a> {
    /// Creates a decryptor that tries each of these keys.
    pub fn new(identities: &'a [Identity]) -> Self {
        Self { identities, pieces: None, waiting: Vec::new() }
    }

    /// Adds ciphertext, and returns the plaintext that has been authenticated.
    ///
    /// # Errors
    /// No key matches, or the data is damaged.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<u8>, AgeError> {
        self.waiting.extend_from_slice(bytes);
        let mut content = Vec::new();
        self.begin()?;
        let Some(pieces) = &mut self.pieces else { return Ok(content) };
        let mut done = 0;
        // Keep the trailing piece buffered, because it may be the last one.
        while self.waiting.len() - done > PIECE_LEN + TAG_LEN {
            let end = done + PIECE_LEN + TAG_LEN;
            content.extend_from_slice(pieces.open(&mut self.waiting[done..end], false)?);
            done = end;
        }
        self.waiting.drain(..done);
        Ok(content)
    }

    /// Decrypts the buffered data as the last piece, and returns its plaintext.
    ///
    /// # Errors
    /// The data was truncated or modified.
    pub fn finish(mut self) -> Result<Vec<u8>, AgeError> {
        self.begin()?;
        let Some(pieces) = &mut self.pieces else { return Err(AgeError::Header) };
        let is_first = pieces.next == 0;
        match pieces.open(&mut self.waiting, true)? {
            [] if !is_first => Err(AgeError::Payload),
            content => Ok(content.to_vec()),
        }
    }

    /// Reads the header and the nonce as soon as both are complete.
    fn begin(&mut self) -> Result<(), AgeError> {
        if self.pieces.is_some() {
            return Ok(());
        }
        let Some(header_len) = header::len(&self.waiting) else {
            return if self.waiting.len() > LONGEST_HEADER { Err(AgeError::Header) } else { Ok(()) };
        };
        let file_key = header::read(&self.waiting[..header_len], self.identities)?;
        if let Some(nonce) = self.waiting.get(header_len..header_len + STREAM_NONCE_LEN) {
            self.pieces = Some(Pieces::new(&file_key, nonce));
            self.waiting.drain(..header_len + STREAM_NONCE_LEN);
        }
        Ok(())
    }
}

/// Encrypts a buffer.
///
/// # Errors
/// The cryptographic library failed.
pub fn seal(recipients: &[Recipient], content: &[u8]) -> Result<Vec<u8>, AgeError> {
    let mut sealer = Sealer::new(recipients)?;
    let mut out = sealer.push(content)?;
    out.extend(sealer.finish()?);
    Ok(out)
}

/// Decrypts a buffer.
///
/// # Errors
/// No key matches, or the data is damaged.
pub fn open(identities: &[Identity], bytes: &[u8]) -> Result<Vec<u8>, AgeError> {
    let mut opener = Opener::new(identities);
    let mut content = opener.push(bytes)?;
    content.extend(opener.finish()?);
    Ok(content)
}
