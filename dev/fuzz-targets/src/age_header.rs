//! An encrypted object from an archive, whose `age` header is parsed before anything is authenticated.
//!
//! ```text
//! piece:u8 bytes...     the bytes arrive in pieces of this size
//! ```
//!
//! Properties: no panic; the result does not depend on how the bytes are split; the test vectors are decrypted,
//! and no file with another header is.

use std::sync::LazyLock;

use backup::age::{AgeError, Identity, Opener, open};

use crate::Seed;

macro_rules! vectors {
    ($($name:literal),*) => {
        [$(($name, include_bytes!(concat!("../../../crates/backup/tests/age/", $name)))),*]
    };
}

/// Valid files. Each begins with lines of `name: value` and an empty line.
const VECTORS: [(&str, &[u8]); 6] = vectors![
    "x25519",
    "x25519_grease",
    "x25519_multiple_recipients",
    "stanza_empty_body",
    "stanza_empty_last_line",
    "hybrid"
];

/// One X25519 key and one post-quantum key.
static IDENTITIES: LazyLock<Vec<Identity>> = LazyLock::new(|| {
    let descriptions = VECTORS.map(|(_, vector)| split(vector).0);
    let lines = descriptions.iter().flat_map(|description| description.lines());
    let mut keys: Vec<_> = lines.filter_map(|line| line.strip_prefix("identity: ")).collect();
    keys.sort_unstable();
    keys.dedup();
    Identity::read_all(&keys.join("\n")).expect("the vectors have valid keys")
});

/// Runs one input.
pub fn run(data: &[u8]) {
    let Some((piece, file)) = data.split_first() else { return };
    let whole = open(&IDENTITIES, file);
    assert_eq!(open_in_pieces(file, usize::from(*piece).max(1)), whole);

    let vectors = VECTORS.map(|(_, vector)| split(vector).1);
    match whole {
        Ok(_) => assert!(vectors.iter().any(|vector| file.starts_with(header(vector))), "a forged header"),
        Err(error) => assert!(!vectors.contains(&file), "{error}"),
    }
}

/// Returns the header of a valid file, including the line with its MAC.
fn header(file: &[u8]) -> &[u8] {
    const LAST_LINE_BYTES: usize = 48;
    let last_line = file.windows(4).position(|start| start == b"\n---").expect("a header has a MAC") + 1;
    &file[..last_line + LAST_LINE_BYTES]
}

fn open_in_pieces(file: &[u8], piece_bytes: usize) -> Result<Vec<u8>, AgeError> {
    let mut opener = Opener::new(&IDENTITIES);
    let mut content = Vec::new();
    for piece in file.chunks(piece_bytes) {
        content.extend(opener.push(piece)?);
    }

    content.extend(opener.finish()?);
    Ok(content)
}

/// Returns the description and the file of a test vector.
fn split(vector: &[u8]) -> (&str, &[u8]) {
    let end = vector.windows(2).position(|pair| pair == b"\n\n").expect("a vector has an empty line");
    (str::from_utf8(&vector[..end]).expect("a description is text"), &vector[end + 2..])
}

/// The test vectors.
pub fn seeds() -> Vec<Seed> {
    VECTORS.iter().map(|(name, vector)| (*name, [&[50], split(vector).1].concat())).collect()
}
