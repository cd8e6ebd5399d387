//! A cursor over DER elements. It rejects encodings that are valid in BER but not in the stricter DER.
//!
//! No library is used, because a member must accept exactly the certificates that Go accepts. `x509-parser` accepts BER,
//! and the crate `der` refuses unknown tags even in the fields that Go skips.

use keyfile::der::{self, BIT_STRING, INTEGER, OID};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const SET: u8 = 0x31;

/// The elements that have not been read yet. Methods return `None` if the next element is missing or invalid.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    pub(crate) fn new(bytes: &'b [u8]) -> Self {
        Self(bytes)
    }

    /// Returns a reader for the content of `bytes`, which must be exactly one element with this tag.
    pub(crate) fn only(bytes: &'b [u8], tag: u8) -> Option<Self> {
        let mut outer = Self(bytes);
        outer.enter(tag).filter(|_| outer.is_empty())
    }

    pub(crate) fn rest(self) -> &'b [u8] {
        self.0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Succeeds if everything was read.
    pub(crate) fn end(self) -> Option<()> {
        self.is_empty().then_some(())
    }

    /// Reads the tag and content of the next element.
    pub(crate) fn any(&mut self) -> Option<(u8, &'b [u8])> {
        let element = der::element(self.0)?;
        let len = element.content.len();
        let shortest_header = if len < 0x80 { 2 } else { 3 + len.ilog(256) as usize };
        let has_long_tag = element.tag & 0x1f == 0x1f;
        if has_long_tag || element.whole.len() != shortest_header + len {
            return None;
        }
        self.0 = element.rest;
        Some((element.tag, element.content))
    }

    /// Reads the content of the next element, which must have this tag.
    pub(crate) fn take(&mut self, tag: u8) -> Option<&'b [u8]> {
        if self.0.first() == Some(&tag) { self.any().map(|(_, content)| content) } else { None }
    }

    /// Like [`Reader::take`], for an element that may be absent. An invalid element gives `None` too. It is not
    /// consumed, so the error is detected by the caller's next read.
    pub(crate) fn optional(&mut self, tag: u8) -> Option<&'b [u8]> {
        self.take(tag)
    }

    pub(crate) fn enter(&mut self, tag: u8) -> Option<Self> {
        self.take(tag).map(Self)
    }

    /// Passes the content of each remaining element to `read`. All must have this tag.
    pub(crate) fn each(mut self, tag: u8, mut read: impl FnMut(Self) -> Option<()>) -> Option<()> {
        while !self.is_empty() {
            read(self.enter(tag)?)?;
        }
        Some(())
    }

    pub(crate) fn skip_all(mut self) -> Option<()> {
        while !self.is_empty() {
            self.any()?;
        }
        Some(())
    }

    pub(crate) fn oid(&mut self) -> Option<&'b [u8]> {
        self.take(OID).filter(|oid| is_oid(oid))
    }

    /// Reads a BIT STRING that consists of whole bytes.
    pub(crate) fn bits(&mut self) -> Option<&'b [u8]> {
        self.take(BIT_STRING)?.strip_prefix(&[0])
    }

    /// Reads the big-endian bytes of a non-negative INTEGER.
    pub(crate) fn unsigned(&mut self) -> Option<&'b [u8]> {
        self.take(INTEGER).filter(|integer| is_unsigned(integer))
    }

    /// Converts the content of a non-negative INTEGER that fits into 31 bits.
    pub(crate) fn into_number(self) -> Option<usize> {
        let fits = is_unsigned(self.0) && self.0.len() <= 4;
        fits.then(|| self.0.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }
}

fn is_unsigned(integer: &[u8]) -> bool {
    !matches!(integer, [] | [0x80..=0xff, ..] | [0, 0..0x80, ..])
}

/// Returns the arcs of an OBJECT IDENTIFIER, if each one uses its shortest encoding.
pub(crate) fn arcs(oid: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let arcs = oid.split_inclusive(|byte| *byte < 0x80);
    (*oid.last()? < 0x80 && arcs.clone().all(|arc| arc[0] != 0x80)).then_some(arcs)
}

/// Returns whether `oid` is a valid OBJECT IDENTIFIER whose arcs fit into 31 bits. Go applies the 31-bit limit to all
/// OIDs except those of certificate policies.
pub(crate) fn is_oid(oid: &[u8]) -> bool {
    arcs(oid).is_some_and(|mut arcs| arcs.all(|arc| arc.len() < 5 || arc.len() == 5 && arc[0] < 0x88))
}
