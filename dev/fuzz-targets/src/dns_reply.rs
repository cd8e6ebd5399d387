//! A reply from a DNS server to an SRV or a PTR query.
//!
//! ```text
//! mode:u8 reply...     bit 0: the query is for PTR, not SRV
//!                      bit 1: `reply` is count:u8 records..., and follows a valid header and question
//! ```
//!
//! Properties: parsing terminates without a panic; only a reply with the ID of the query is accepted; every name is a
//! host name of at most 255 bytes; there are no more records than the reply has room for.

use dns::message::{Answer, PTR, SRV, question, read};

use crate::Seed;
use crate::input::{Input, Output};

const ID: u16 = 0x1234;
/// The size of a record with the root name and no data.
const SHORTEST_RECORD_BYTES: usize = 11;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let mode = input.u8();
    let query = query(if mode & 1 == 0 { SRV } else { PTR });
    let mut reply = if mode & 2 == 0 { Vec::new() } else { reply_header(&query, input.u8()) };
    reply.extend(input.rest());
    let Ok(answer) = read(&reply, &query) else { return };
    assert_eq!(reply[..2], ID.to_be_bytes(), "a reply to another query is accepted");
    let Answer::Records(records) = answer else { return };
    assert!((records.srv.len() + records.ptr.len()) * SHORTEST_RECORD_BYTES <= reply.len());
    let targets = records.srv.iter().map(|srv| srv.target.strip_suffix('.').expect("a trailing dot"));
    for name in targets.chain(records.ptr.iter().map(String::as_str)) {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_*.".contains(&byte));
        let has_empty_label = !name.is_empty() && name.split('.').any(str::is_empty);
        assert!(is_plain && !has_empty_label && name.len() <= 255, "{name:?}");
    }
}

fn query(kind: u16) -> Vec<u8> {
    question(ID, "_etcd-server._tcp.example.org", kind).expect("a valid name")
}

/// Turns a query into the start of its reply, announcing `count` answer records.
fn reply_header(query: &[u8], count: u8) -> Vec<u8> {
    let mut header = query.to_vec();
    header[2] |= 0x80;
    header[7] = count;
    header
}

/// Builds a record for the name in the question.
fn record(kind: u16, data: &[u8]) -> Vec<u8> {
    [b"\xc0\x0c", &kind.to_be_bytes()[..], &[0, 1, 0, 0, 0, 60, 0, data.len() as u8], data].concat()
}

/// Replies with compressed names, an alias, a long name, and a pointer to itself.
pub fn seeds() -> Vec<Seed> {
    // The names use compression pointers. In the reply, `example.org` is at offset 30, and the data of the first record
    // is at offset 59.
    let srv = record(SRV, b"\0\x01\0\x02\x09\x4c\x02m1\xc0\x1e");
    let alias = record(5, b"\x05alias\xc0\x1e");
    let long = record(PTR, &[&[&[59][..], &[b'a'; 59]].concat().repeat(4)[..], b"\xc0\x1e"].concat());
    let records = |mode: u8, count: u8| Output::default().u8(mode).u8(count);
    vec![
        ("srv", records(2, 3).bytes(&alias).bytes(&srv).bytes(&srv).0),
        ("ptr", records(3, 1).bytes(&record(PTR, b"\x02m1\x07example\x03org\0")).0),
        ("long-name", records(3, 1).bytes(&long).0),
        ("loop", records(3, 1).bytes(&record(PTR, b"\x01a\xc0\x3b")).0),
        ("whole-reply", Output::default().u8(0).bytes(&reply_header(&query(SRV), 1)).bytes(&srv).0),
    ]
}
