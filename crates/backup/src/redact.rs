//! Removes credentials from log entries before they are archived.
//!
//! The entry of a login contains the secret part of its token, which stays valid as long as the client uses it. A restore does
//! not need it, because tokens are not part of the database.
//!
//! Members of the first release compare the fingerprint of the archived entries with their WAL, and begin a new timeline if it
//! differs. So the token is replaced by a placeholder that gives the entry the same length and CRC. The placeholder depends only
//! on that CRC, and so reveals 32 of the token's 91 random bits. The rest can only be guessed with requests to the cluster.

use std::borrow::Cow;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{InternalAuthenticateRequest, InternalRaftRequest};
use types::{Entry, EntryKind};

use crate::chunk::fingerprint;

/// The length of the secret part of a simple token.
const TOKEN_LEN: usize = 16;

/// The `authenticate` field of an [`InternalRaftRequest`]. Decoding it skips all other fields without copying them.
#[derive(prost::Message)]
struct Login {
    #[prost(message, optional, tag = "1012")]
    authenticate: Option<InternalAuthenticateRequest>,
}

/// Returns the entry in the form in which it is archived.
pub fn redacted(entry: &Entry) -> Cow<'_, Entry> {
    let is_login = entry.kind == EntryKind::Normal
        && Login::decode(&entry.data[..]).is_ok_and(|login| login.authenticate.is_some());
    let Some(Ok(mut request)) = is_login.then(|| InternalRaftRequest::decode(&entry.data[..])) else {
        return Cow::Borrowed(entry);
    };
    let mut with_token = |token: String| {
        if let Some(login) = &mut request.authenticate {
            (login.simple_token, login.password) = (token, Bytes::new());
        }
        Entry { data: request.encode_to_vec().into(), ..entry.clone() }
    };
    let bits = match with_token(placeholder(0)).data.len() == entry.data.len() {
        true => solve(|bits| fingerprint(0, &with_token(placeholder(bits))), fingerprint(0, entry)),
        false => None,
    };
    Cow::Owned(with_token(bits.map(placeholder).unwrap_or_default()))
}

/// Encodes `bits` as a token of the characters `@` to `O`, each of which carries four bits.
fn placeholder(bits: u64) -> String {
    (0..TOKEN_LEN).map(|position| char::from(b'@' | (bits >> (4 * position)) as u8 & 0xf)).collect()
}

/// Finds an input for which `crc` returns `wanted`, by Gaussian elimination. A CRC is affine over GF(2): flipping an input bit
/// always flips the same output bits.
fn solve(mut crc: impl FnMut(u64) -> u32, wanted: u32) -> Option<u64> {
    // Each row holds a change of the output and the input change that causes it. The rows are in echelon form: the
    // highest set bit of a row's output is clear in all later rows.
    let mut rows: Vec<(u32, u64)> = Vec::new();
    let reduce = |rows: &[(u32, u64)], start: (u32, u64)| {
        rows.iter().fold(start, |(output, input), row| (output, input).min((output ^ row.0, input ^ row.1)))
    };
    let base = crc(0);
    for input in (0..u64::BITS).map(|bit| 1 << bit) {
        rows.extend(Some(reduce(&rows, (crc(input) ^ base, input))).filter(|(output, _)| *output != 0));
    }
    let (rest, input) = reduce(&rows, (wanted ^ base, 0));
    (rest == 0).then_some(input)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{PutRequest, RequestHeader};

    use super::*;

    fn login(password: &str, token: &str) -> Entry {
        let (name, password, simple_token) = ("root".into(), password.to_owned().into(), token.to_owned());
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id: 7, ..RequestHeader::default() }),
            authenticate: Some(InternalAuthenticateRequest { name, password, simple_token }.into()),
            ..InternalRaftRequest::default()
        };
        Entry { index: 5, term: 2, data: request.encode_to_vec().into(), ..Entry::default() }
    }

    /// If the fingerprint changed, a member of the first release would see a different history and start a new
    /// timeline.
    #[test]
    fn a_login_loses_its_token_and_keeps_its_fingerprint() {
        for token in ["abcdefghijklmnop", "ZyXwVuTsRqPoNmLk", "qqqqqqqqqqqqqqqq"] {
            let entry = login("", token);
            let archived = redacted(&entry);
            let left = Login::decode(&archived.data[..]).unwrap().authenticate.unwrap().simple_token;
            assert!(
                left.len() == TOKEN_LEN && left.bytes().all(|byte| matches!(byte, b'@'..=b'O')),
                "{left}"
            );
            for before in [0, 0xdead_beef] {
                assert_eq!(fingerprint(before, &archived), fingerprint(before, &entry));
            }
        }
    }

    #[test]
    fn a_login_of_another_form_loses_its_secrets() {
        // Early releases of etcd 3.4 also log the password. JWT logins have neither.
        for (password, token) in [("", "short"), ("secret", "abcdefghijklmnop"), ("", "")] {
            assert_eq!(*redacted(&login(password, token)), login("", ""));
        }
    }

    #[test]
    fn other_entries_are_unchanged() {
        let put = PutRequest { value: login("secret", "token").data, ..PutRequest::default() };
        let put = InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() };
        for data in [put.encode_to_vec(), Vec::new(), vec![0xff; 3]] {
            assert!(matches!(redacted(&Entry { data: data.into(), ..Entry::default() }), Cow::Borrowed(_)));
        }
    }
}
