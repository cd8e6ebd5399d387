//! The certificate chain that the other side presents in a TLS handshake.
//!
//! ```text
//! choice:u8 edits... certificates...
//!   choice        bits 0 to 2: the number of edits; bit 7: omit the genuine chain
//!   edit          which:u8 offset:u16 byte:u8, replaces one byte of the genuine chain
//!   certificate   string, presented after the genuine chain
//! ```
//!
//! Properties: no panic; a chain is accepted only if its leaf has exactly the signed content of the genuine leaf. No
//! edit and no additional certificate can make another leaf valid.

use tls::verify::check_server;

use crate::Seed;
use crate::input::{Input, Output};

const ROOT: &[u8] = include_bytes!("../tests/fixtures/certificates/root.der");
const INTERMEDIATE: &[u8] = include_bytes!("../tests/fixtures/certificates/mid.der");
const LEAF: &[u8] = include_bytes!("../tests/fixtures/certificates/leaf.der");
const HOST: &str = "member.example.org";
/// A time in 2030, when all three certificates are valid.
const NOW: i64 = 1_893_456_000;
/// The maximum length of the presented chain.
const MAX_CHAIN_LENGTH: usize = 16;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let choice = input.u8();
    let mut chain = [LEAF.to_vec(), INTERMEDIATE.to_vec()];
    for _ in 0..choice & 7 {
        let (which, offset, byte) = (input.u8(), input.u16(), input.u8());
        let certificate = &mut chain[usize::from(which & 1)];
        let offset = usize::from(offset) % certificate.len();
        certificate[offset] = byte;
    }
    let mut presented: Vec<&[u8]> = Vec::new();
    if choice < 128 {
        presented.extend(chain.iter().map(Vec::as_slice));
    }
    while !input.is_empty() && presented.len() < MAX_CHAIN_LENGTH {
        presented.push(input.string());
    }
    let verdict = check_server(&presented, &[ROOT], HOST, NOW);
    let accepted = verdict.is_ok();
    if accepted {
        assert_eq!(signed_part(presented[0]), signed_part(LEAF), "a forged certificate was accepted");
    }
    if choice == 0 && presented.len() == chain.len() {
        assert!(accepted, "the genuine chain was rejected: {verdict:?}");
    }
}

/// Returns the part of a certificate that the signature covers. This part follows the outer DER header, which has four
/// bytes in certificates of this size. The signature and its algorithm are excluded, because they have more than one
/// valid encoding.
fn signed_part(certificate: &[u8]) -> &[u8] {
    let header = 4;
    let length = u16::from_be_bytes([certificate[header + 2], certificate[header + 3]]);
    &certificate[header..header + 4 + usize::from(length)]
}

/// The genuine chain, with and without additional certificates.
pub fn seeds() -> Vec<Seed> {
    vec![
        ("chain", Output::default().u8(0).0),
        ("edited", Output::default().u8(1).u8(0).u16(300).u8(7).0),
        ("with its root", Output::default().u8(0).string(ROOT).0),
        ("others only", {
            let presented = Output::default().u8(128).string(LEAF);
            presented.string(INTERMEDIATE).string(ROOT).0
        }),
    ]
}
