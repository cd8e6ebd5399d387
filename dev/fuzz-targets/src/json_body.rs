//! A request body for the JSON gateway, transcoded to protobuf and back.
//!
//! ```text
//! route:u8 piece:u8 body...
//! ```
//!
//! The body arrives in pieces of `piece` bytes.
//!
//! Properties: the result does not depend on how the body is split; transcoding never panics; a value that was
//! transcoded to protobuf is unchanged by a further round trip through JSON.

use json_api::Form;
use json_api::answer::Generation;
use json_api::routes::{self, Route};
use json_api::values::Values;

use crate::Seed;
use crate::input::Input;

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let (number, piece) = (usize::from(input.u8()), usize::from(input.u8()).max(1));
    let body = input.rest();
    let paths: Vec<_> = routes::paths().collect();
    let route = routes::find(&paths[number % paths.len()]).expect("every listed path has a route");
    let (values, error) = split_values(body, piece);
    assert_eq!(
        (&values, &error),
        (&split_values(body, body.len().max(1)).0, &split_values(body, body.len().max(1)).1)
    );
    for value in &values {
        round_trip(route, value);
    }
    // Also pass the raw body, without splitting it into JSON values first. Any result is acceptable except a panic.
    let _ = json_api::decode(route.request, body);
    let _ = json_api::encode(route.response, body, Form::Line, &mut Vec::new());
    convert_in_pieces(route, body, piece);
}

/// If `wire` can be converted as a response in pieces, the result is the same as for the whole.
fn convert_in_pieces(route: &Route, wire: &[u8], piece: usize) {
    let Some(mut streaming) = Generation::Second.streaming(route.response, wire.len()) else { return };
    let mut json = Vec::new();
    if wire.chunks(piece).all(|part| streaming.push(part, &mut json).is_ok()) && streaming.is_complete() {
        // The two may differ in which invalid input they accept.
        assert!(Generation::Second.message(route.response, wire).ok().is_none_or(|whole| whole == json));
    }
}

fn split_values(body: &[u8], piece: usize) -> (Vec<Vec<u8>>, Option<String>) {
    let (mut values, mut found) = (Values::default(), Vec::new());
    for part in body.chunks(piece) {
        values.push(part);
        loop {
            match values.next_value() {
                Ok(Some(value)) => found.push(value.to_vec()),
                Ok(None) => break,
                Err(error) => return (found, Some(error.to_string())),
            }
        }
    }
    loop {
        match values.finish() {
            Ok(Some(value)) => found.push(value.to_vec()),
            Ok(None) => return (found, None),
            Err(error) => return (found, Some(error.to_string())),
        }
    }
}

fn round_trip(route: &Route, value: &[u8]) {
    let Ok(wire) = json_api::decode(route.request, value) else { return };
    let mut json = Vec::new();
    json_api::encode(route.request, &wire, Form::Plain, &mut json)
        .expect("the gateway reads its own protobuf");
    let again = json_api::decode(route.request, &json).expect("the gateway reads its own JSON");
    let mut same = Vec::new();
    json_api::encode(route.request, &again, Form::Plain, &mut same)
        .expect("the gateway reads its own protobuf");
    assert_eq!(String::from_utf8_lossy(&json), String::from_utf8_lossy(&same));
}

/// Requests for several routes, including a truncated one.
pub fn seeds() -> Vec<Seed> {
    let seed = |path: &str, piece: u8, body: &str| {
        let number = routes::paths().position(|known| known == path).expect("the route exists") as u8;
        [&[number, piece], body.as_bytes()].concat()
    };
    vec![
        (
            "range",
            seed("/v3/kv/range", 7, r#"{"key":"Zm9v","range_end":"Zm9w","limit":"10","sort_order":2}"#),
        ),
        (
            "txn",
            seed(
                "/v3/kv/txn",
                200,
                r#"{"compare":[{"target":"VERSION","key":"Zm9v","version":0}],"success":[{"requestPut":{"key":"YQ","value":"_-8="}},{"request_txn":{"failure":[{}]}}]}"#,
            ),
        ),
        (
            "watch",
            seed(
                "/v3/watch",
                1,
                r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {"cancel_request":{"watch_id":1e0}}"#,
            ),
        ),
        (
            "user",
            seed(
                "/v3/auth/user/add",
                3,
                r#"{"name":"\u00e9\ud83d\ude00\"","options":{"no_password":true},"x":[null,{"a":-0.5e3}]}"#,
            ),
        ),
        (
            "members",
            seed("/v3/cluster/member/add", 5, "{\"peerURLs\":[\"http://a\",\"\"],\n\"isLearner\":false}"),
        ),
        ("broken", seed("/v3/lease/keepalive", 2, r#"{"ID":77}{"ID":"#)),
    ]
}
