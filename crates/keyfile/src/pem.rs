//! Finds and decodes the PEM blocks in a file.
//!
//! A block must start at the beginning of a line or directly after the previous block, so commented-out blocks are
//! ignored. A malformed block is skipped, as in Go, but it is also recorded so that it can be reported.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use textfile::{Decoded, Fault};

use crate::der;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// A lenient decoder, because some tools write keys with non-zero trailing bits.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The PEM label, such as `CERTIFICATE`.
    pub label: String,
    /// The line on which the block starts, counting from 1.
    pub line: usize,
    pub der: Vec<u8>,
    /// Whether the block is encrypted with a passphrase.
    pub is_locked: bool,
}

impl Block {
    /// Returns whether the label is one of the three that are used for certificates.
    pub fn is_certificate(&self) -> bool {
        matches!(self.label.as_str(), "CERTIFICATE" | "TRUSTED CERTIFICATE" | "X509 CERTIFICATE")
    }

    /// Returns whether the label denotes a private key of any type.
    pub fn is_private_key(&self) -> bool {
        self.label == "PRIVATE KEY" || self.label.ends_with(" PRIVATE KEY")
    }
}

/// A malformed PEM block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    pub line: usize,
    /// The PEM label.
    pub label: String,
    /// A description of the problem, such as "is empty". It completes a sentence that starts with "the PEM block ...".
    pub reason: &'static str,
}

impl std::fmt::Display for Broken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the PEM block {:?} on line {} {}", self.label, self.line, self.reason)
    }
}

/// Text outside the blocks, which may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The line on which it starts, counting from 1.
    pub line: usize,
    pub text: String,
}

/// The parsed contents of a PEM file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text {
    /// The well-formed blocks, in file order.
    pub blocks: Vec<Block>,
    /// The malformed blocks.
    pub broken: Vec<Broken>,
    /// The text before the first block, between any two, and after the last. Malformed blocks count too.
    pub gaps: Vec<Gap>,
    /// Why the file is not text. That matters only if it lacks a block.
    pub fault: Option<Fault>,
    /// A guess at the file's format, for the error message if it has no blocks.
    other: Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Other {
    #[default]
    Text,
    Nothing,
    Certificate,
    Key,
    Pkcs7,
    Pkcs12,
    Encoded,
}

impl Text {
    /// Parses the contents of a file.
    pub fn read(file: &[u8]) -> Self {
        let Decoded { lossy: text, fault } = textfile::decode(file);
        let (mut blocks, mut broken) = (Vec::new(), Vec::new());
        let mut gaps = Vec::new();
        let (mut offset, mut line) = (0, 1);
        let lines = |part: &str| part.matches('\n').count();
        while let Some(found) = next(&text, offset) {
            gaps.push(Gap { line, text: text[offset..found.begin].to_owned() });
            line += lines(&text[offset..found.begin]);
            let next_line = line + lines(&text[found.begin..found.resume_at]);
            offset = found.resume_at;
            match found.content {
                Ok(Content { der, is_locked }) => {
                    let is_locked = is_locked || found.label == "ENCRYPTED PRIVATE KEY";
                    blocks.push(Block { label: found.label, line, der, is_locked });
                }
                Err(reason) => broken.push(Broken { line, label: found.label, reason }),
            }
            line = next_line;
        }
        gaps.push(Gap { line, text: text[offset..].to_owned() });
        Self { blocks, broken, gaps, fault, other: other(file, &text) }
    }

    /// Explains why the file does not contain the block that the caller needs. The text is meant to follow the file
    /// name in an error message.
    pub fn lacks(&self) -> String {
        if let Some(broken) = self.broken.first() {
            return format!("{broken}; replace the file with an intact copy");
        }
        if !self.blocks.is_empty() {
            let labels: Vec<String> = self.blocks.iter().map(|block| format!("{:?}", block.label)).collect();
            let what_to_do = match self.blocks[0].label.as_str() {
                "PKCS7" => "; convert it: openssl pkcs7 -print_certs -in FILE -out NEW",
                "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
                    ", which is a signing request; use the certificate that the CA issued for it"
                }
                _ => "",
            };
            return format!("it holds {}{what_to_do}", labels.join(", "));
        }
        let text = match self.other {
            Other::Nothing => "it is empty",
            Other::Certificate => {
                "it is a certificate in binary form (DER); convert it: openssl x509 -inform DER -in FILE -out NEW"
            }
            Other::Key => {
                "it is a key in binary form (DER); convert it: openssl pkey -inform DER -in FILE -out NEW"
            }
            Other::Pkcs7 => {
                "it is PKCS #7 in binary form; convert it: openssl pkcs7 -inform DER -print_certs -in FILE -out NEW"
            }
            Other::Pkcs12 => {
                "it is a PKCS #12 bundle; extract the certificate and key: openssl pkcs12 -in FILE -noenc -out NEW"
            }
            Other::Encoded => {
                "it has an extra layer of base64 encoding, as in a Kubernetes Secret; decode it: base64 -d FILE > NEW"
            }
            Other::Text if let Some(fault) = self.fault => return format!("it is not PEM text: {fault}"),
            Other::Text => "it has no line that begins with \"-----BEGIN\"",
        };
        text.to_owned()
    }
}

struct Found {
    begin: usize,
    /// The offset at which to search for the next block.
    resume_at: usize,
    label: String,
    content: Result<Content, &'static str>,
}

struct Content {
    der: Vec<u8>,
    is_locked: bool,
}

/// Finds the next block at or after `offset`, which is either the start of the text or the end of the previous block.
fn next(text: &str, offset: usize) -> Option<Found> {
    let mut from = offset;
    let begin = loop {
        let begin = from + text[from..].find(BEGIN)?;
        let line = text[offset..begin].rfind(['\n', '\r']).map_or(offset, |end| offset + end + 1);
        if text[line..begin]
            .chars()
            .all(|character| character.is_whitespace() || "\"'\u{feff}".contains(character))
        {
            break begin;
        }
        from = begin + BEGIN.len();
    };
    let after_begin = begin + BEGIN.len();
    let rest = &text[after_begin..];
    let no_end = |label: &str, resume_at| Found {
        begin,
        resume_at,
        label: label.to_owned(),
        content: Err("has no END line"),
    };
    let Some((label, body)) = rest.split_once(DASHES).filter(|(label, _)| !label.contains(['\n', '\r']))
    else {
        let label = rest.lines().next().unwrap_or_default();
        return Some(no_end(label.trim_end_matches('-'), after_begin));
    };
    let body_at = text.len() - body.len();
    let end = match (body.find(END), body.find(BEGIN)) {
        (Some(end), other) if other.is_none_or(|other| end < other) => end,
        (_, other) => return Some(no_end(label, other.map_or(text.len(), |other| body_at + other))),
    };
    let after_end = &body[end + END.len()..];
    let (content, resume_at) = match after_end.strip_prefix(label).and_then(|rest| rest.strip_prefix(DASHES))
    {
        Some(rest) => (content(&body[..end]), text.len() - rest.len()),
        None => (Err("has an END line with a different label"), text.len() - after_end.len()),
    };
    Some(Found { begin, resume_at, label: label.to_owned(), content })
}

/// Decodes the body of a block: optional headers, then base64. Accepts any line endings, including a literal `\n`
/// escape.
fn content(body: &str) -> Result<Content, &'static str> {
    let body = body.replace("\\n", "\n").replace("\\r", "");
    let lines = body.lines().map(str::trim);
    let is_header = |line: &&str| line.is_empty() || line.contains(':');
    let is_locked = lines.clone().any(|line| line.starts_with("Proc-Type:") && line.ends_with("ENCRYPTED"));
    let has_headers = lines.clone().any(|line| line.contains(':'));
    let encoded: String = match has_headers {
        true => lines.skip_while(is_header).collect(),
        false => lines.collect(),
    };
    let encoded: String = encoded.split_whitespace().collect();
    match BASE64.decode(encoded) {
        Ok(der) if der.is_empty() => Err("is empty"),
        Ok(der) => Ok(Content { der, is_locked }),
        Err(_) => Err("is not valid base64"),
    }
}

fn other(file: &[u8], text: &str) -> Other {
    if text.trim().is_empty() {
        return Other::Nothing;
    }
    let encoded: String = text.split_whitespace().collect();
    if BASE64
        .decode(encoded)
        .is_ok_and(|inner| inner.windows(BEGIN.len()).any(|part| part == BEGIN.as_bytes()))
    {
        return Other::Encoded;
    }
    let Some(whole) = der::expect(file, der::SEQUENCE) else { return Other::Text };
    match der::element(whole.content) {
        // A structure that starts with an algorithm identifier is an encrypted private key.
        Some(first) if first.tag == der::SEQUENCE && first.content.first() == Some(&der::OID) => Other::Key,
        Some(first) if first.tag == der::SEQUENCE => Other::Certificate,
        Some(first) if first.tag == der::OID => Other::Pkcs7,
        Some(first) if first.tag == der::INTEGER && first.content == [3] => Other::Pkcs12,
        Some(first) if first.tag == der::INTEGER => Other::Key,
        _ => Other::Text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n";
    const DER: [u8; 5] = [0x30, 3, 2, 1, 1];

    fn labels(file: &[u8]) -> Vec<(String, usize)> {
        let text = Text::read(file);
        assert_eq!(text.broken, [], "{}", String::from_utf8_lossy(file));
        assert!(text.blocks.iter().all(|block| block.der == DER));
        text.blocks.into_iter().map(|block| (block.label, block.line)).collect()
    }

    fn certificates(lines: &[usize]) -> Vec<(String, usize)> {
        lines.iter().map(|line| ("CERTIFICATE".to_owned(), *line)).collect()
    }

    #[test]
    fn encodings_and_line_endings_are_tolerated() {
        let wide = |unit: fn(u16) -> [u8; 2]| PLAIN.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for file in [
            PLAIN.as_bytes().to_vec(),
            format!("\u{feff}{PLAIN}").into_bytes(),
            [&[0xff, 0xfe][..], &wide(u16::to_le_bytes)].concat(),
            [&[0xfe, 0xff][..], &wide(u16::to_be_bytes)].concat(),
            [PLAIN.as_bytes(), b"# gr\xfcn\n\0"].concat(),
            PLAIN.replace('\n', "\r\n").into_bytes(),
            PLAIN.replace('\n', "\r").into_bytes(),
            PLAIN.replace('\n', " ").into_bytes(),
            PLAIN.replace('\n', "\\n").into_bytes(),
            PLAIN.replace('\n', "  \n  ").into_bytes(),
            PLAIN.replace('\n', "").into_bytes(),
            format!("\"{}\"", PLAIN.trim_end()).into_bytes(),
            PLAIN.replacen('\n', "\nX-Made: by hand\n\n", 1).into_bytes(),
        ] {
            assert_eq!(labels(&file), certificates(&[1]), "{}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn blocks_are_found_among_text_and_back_to_back() {
        let bare = PLAIN.trim_end();
        assert_eq!(labels(format!("{bare}{bare}{PLAIN}").as_bytes()), certificates(&[1, 3, 5]));
        assert_eq!(
            labels(format!("subject=x\n---- a ----\n{PLAIN}\ntext\n{PLAIN}").as_bytes()),
            certificates(&[3, 8])
        );
        let other = PLAIN.replace("CERTIFICATE", "EC PRIVATE KEY");
        let found = labels(format!("{other}{PLAIN}").as_bytes());
        assert_eq!(found, [("EC PRIVATE KEY".to_owned(), 1), ("CERTIFICATE".to_owned(), 4)]);
    }

    /// A CA that an operator has commented out must not be trusted.
    #[test]
    fn commented_out_blocks_are_ignored() {
        for mark in ["#", "# ", "; ", "// "] {
            let out: String = PLAIN.lines().map(|line| format!("{mark}{line}\n")).collect();
            assert_eq!(labels(format!("{out}{PLAIN}").as_bytes()), certificates(&[4]), "{mark}");
            let one_line = format!("{mark}{}\n{PLAIN}", PLAIN.replace('\n', " "));
            assert_eq!(labels(one_line.as_bytes()), certificates(&[2]), "{mark}");
        }
    }

    #[test]
    fn malformed_blocks_are_reported_and_skipped() {
        for (damaged, reason) in [
            (PLAIN.replace("-----END CERTIFICATE-----\n", ""), "has no END line"),
            (PLAIN.replace("END CERTIFICATE", "END OF IT"), "has an END line with a different label"),
            (PLAIN.replace("MAM", "MA!"), "is not valid base64"),
            (PLAIN.replace("MAMCAQE=", ""), "is empty"),
        ] {
            let text = Text::read(format!("\n{damaged}{PLAIN}").as_bytes());
            assert_eq!(text.blocks.len(), 1, "{damaged}");
            assert_eq!(
                text.broken,
                [Broken { line: 2, label: "CERTIFICATE".to_owned(), reason }],
                "{damaged}"
            );
        }
        let cut = Text::read(b"-----BEGIN CERTIF");
        assert_eq!((cut.blocks.len(), cut.broken.len()), (0, 1));
    }

    #[test]
    fn encrypted_keys_are_detected() {
        let locked = |label: &str, headers: &str| {
            let text = format!("-----BEGIN {label}-----\n{headers}MAMCAQE=\n-----END {label}-----\n");
            Text::read(text.as_bytes()).blocks[0].is_locked
        };
        assert!(locked("ENCRYPTED PRIVATE KEY", ""));
        assert!(locked("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n"));
        assert!(!locked("RSA PRIVATE KEY", ""));
    }

    #[test]
    fn unusable_files_get_a_specific_explanation() {
        let lacks = |file: &[u8]| Text::read(file).lacks();
        for (file, part) in [
            (&b""[..], "it is empty"),
            (b"\xef\xbb\xbf \r\n", "it is empty"),
            (b"# put it here", "no line that begins"),
            (b"-\0-\0-\0-\0-\0B\0", "UTF-16 without a byte order mark"),
            (&[0x30, 5, 0x30, 3, 2, 1, 1], "certificate in binary form"),
            (&[0x30, 6, 2, 1, 0, 4, 1, 1], "key in binary form"),
            (&[0x30, 6, 2, 1, 3, 4, 1, 1], "PKCS #12"),
            (&[0x30, 3, 6, 1, 42], "openssl pkcs7 -inform DER"),
            (PLAIN.replace("CERTIFICATE", "PKCS7").as_bytes(), "openssl pkcs7 -print_certs"),
            (
                PLAIN.replace("CERTIFICATE", "CERTIFICATE REQUEST").as_bytes(),
                "use the certificate that the CA issued",
            ),
            (BASE64.encode(PLAIN).as_bytes(), "base64 -d"),
            (PLAIN.as_bytes(), "it holds \"CERTIFICATE\""),
            (&PLAIN.as_bytes()[..40], "\"CERTIFICATE\" on line 1 has no END line"),
        ] {
            assert!(lacks(file).contains(part), "{}: {}", String::from_utf8_lossy(file), lacks(file));
        }
    }

    #[test]
    fn random_input_does_not_panic() {
        let mut random = 1_u64;
        let parts = [
            "-----BEGIN ",
            "-----END ",
            "CERTIFICATE",
            "-----",
            "\n",
            "\\n",
            "AAAA",
            ":",
            "\u{feff}",
            "é",
            "\0",
        ];
        for _ in 0..20_000 {
            let text: String = (0..12)
                .map(|_| {
                    random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    parts[(random >> 33) as usize % parts.len()]
                })
                .collect();
            Text::read(text.as_bytes());
        }
    }
}
