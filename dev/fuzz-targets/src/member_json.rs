//! JSON that peers send about the cluster: a member, its attributes, the downgrade state, and the v2 store in a snapshot.
//!
//! The input is the JSON text, which every parser gets.
//!
//! Properties: no panic; a value that was parsed is written as JSON that parses to the same text again.

use membership::{Attributes, DowngradeInfo, Member, read_v2_store, v2_user_keys, without_user_part};

use crate::Seed;

/// Runs one input.
pub fn run(json: &[u8]) {
    round_trip(json, |json| Some(Member::from_json(json).ok()?.to_json()));
    round_trip(json, |json| Some(Attributes::from_json(json).ok()?.to_json()));
    round_trip(json, |json| Some(DowngradeInfo::from_json(json).ok()?.to_json()));
    let _ = v2_user_keys(json, &[]);
    if read_v2_store(json).is_ok() {
        read_v2_store(&without_user_part(json)).expect("removing the keys of users keeps the store readable");
    }
}

fn round_trip(json: &[u8], rewrite: impl Fn(&[u8]) -> Option<String>) {
    if let Some(written) = rewrite(json) {
        assert_eq!(rewrite(written.as_bytes()), Some(written));
    }
}

/// One JSON text of each kind.
pub fn seeds() -> Vec<Seed> {
    let member = r#"{"id":10276657743932975437,"peerURLs":["http://a:2380"],"isLearner":true,"name":"m\u00e9<","clientURLs":null}"#;
    let store = r#"{"Root":{"Path":"/","Children":{
        "0":{"Path":"/0","Children":{"version":{"Path":"/0/version","Value":"3.5.0"},
            "members":{"Path":"/0/members","Children":{"a1":{"Path":"/0/members/a1","Children":{
                "raftAttributes":{"Value":"{\"peerURLs\":[\"http://a:2380\"]}"},"attributes":{"Value":"{\"name\":\"a\"}"}}}}},
            "removed_members":{"Children":{"b2":{"Value":""}}}}},
        "1":{"Path":"/1","Children":{"key":{"Path":"/1/key","Value":"v"}}}}},"CurrentIndex":4}"#;
    let downgrade = r#"{"target-version":"3.6.0","enabled":true}"#;
    vec![("member", member.into()), ("v2-store", store.into()), ("downgrade", downgrade.into())]
}
