//! A JSON Web Token that a client presents.
//!
//! ```text
//! mode:u8 (mod 5)
//!   0..3 token...                 checked with HS256, RS256, ES256 or EdDSA
//!   4    header:string claims...  signed with the HS256 key, so that the claims are parsed
//! ```
//!
//! Properties: no panic; a token that was not signed here is accepted only if its header and claims are those of the genuine
//! token; a signed one only with the configured algorithm, within its validity period, and for the user that it names.

use std::sync::LazyLock;
use std::time::Duration;

use auth::tokens::{JwtOptions, SignMethod, TokenOptions};
use auth::{Identity, Tokens};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use crate::Seed;
use crate::input::{Input, Output};

const NOW: Duration = Duration::from_secs(1_800_000_000);
const SECRET: &[u8] = b"secret";
const KEYS: [(SignMethod, &[u8]); 4] = [
    (SignMethod::HS256, SECRET),
    (SignMethod::RS256, include_bytes!("../../../crates/auth/tests/keys/rsa.pem")),
    (SignMethod::ES256, include_bytes!("../../../crates/auth/tests/keys/ec256.pem")),
    (SignMethod::EdDSA, include_bytes!("../../../crates/auth/tests/keys/ed.pem")),
];

/// For each entry of `KEYS`, a token provider and a valid token that it has signed.
static PROVIDERS: LazyLock<[(Tokens, String); 4]> = LazyLock::new(|| {
    KEYS.map(|(method, key)| {
        let ttl = Duration::from_secs(300);
        let options = JwtOptions { method, public_key: None, private_key: Some(key.to_vec()), ttl };
        let tokens = TokenOptions::Jwt(options).build().expect("a valid key");
        let user = Identity { username: "alice".to_owned(), revision: 7 };
        let token = tokens.sign(String::new(), &user, NOW).expect("a private key");
        (tokens, token)
    })
});

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    match PROVIDERS.get(usize::from(input.u8() % 5)) {
        Some((tokens, genuine)) => check_token(tokens, genuine, &String::from_utf8_lossy(input.rest())),
        None => check_claims(input.string(), input.rest()),
    }
}

fn check_token(tokens: &Tokens, genuine: &str, token: &str) {
    let signed_part = |token: &str| token.rsplit_once('.').map(|(signed, _)| signed.to_owned());
    match tokens.identify(token, 1, Duration::ZERO, NOW) {
        Ok(_) => assert_eq!(signed_part(token), signed_part(genuine), "a forged token is accepted"),
        Err(_) => assert_ne!(token, genuine),
    }
}

fn check_claims(header: &[u8], claims: &[u8]) {
    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), signed.as_bytes());
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature));
    let Ok(user) = PROVIDERS[0].0.identify(&token, 1, Duration::ZERO, NOW) else { return };
    let [header, claims] = [header, claims].map(|json| serde_json::from_slice::<Value>(json).expect("JSON"));
    assert_eq!(header["alg"], "HS256");
    assert_eq!(claims["username"], user.username);
    // As in etcd's JWT library, a time claim of zero is treated as absent.
    let time = |name: &str| {
        claims.get(name).map(|time| time.as_f64().expect("a number").trunc()).filter(|time| *time != 0.0)
    };
    assert!(time("exp").is_none_or(|expires| NOW.as_secs_f64() < expires), "an expired token is accepted");
    assert!(time("nbf").is_none_or(|begins| NOW.as_secs_f64() >= begins), "a token is accepted too early");
}

/// The genuine tokens, an unsigned one, and claims of several types.
pub fn seeds() -> Vec<Seed> {
    let token = |mode: u8, token: &str| Output::default().u8(mode).bytes(token.as_bytes()).0;
    let signed =
        |claims: &str| Output::default().u8(4).string(br#"{"alg":"HS256"}"#).bytes(claims.as_bytes()).0;
    let unsigned = [r#"{"alg":"none"}"#, r#"{"username":"root","revision":1}"#, ""]
        .map(|part| URL_SAFE_NO_PAD.encode(part));
    let mut seeds = vec![
        ("unsigned", token(0, &unsigned.join("."))),
        ("claims", signed(r#"{"exp":1800000001,"nbf":1800000000,"revision":7,"username":"alice"}"#)),
        ("odd-claims", signed(r#"{"exp":1.9e9,"revision":-1e30,"username":"\u00e9","aud":[{},null]}"#)),
    ];
    for (mode, ((method, _), (_, genuine))) in (0..).zip(KEYS.iter().zip(&*PROVIDERS)) {
        seeds.push((method.name(), token(mode, genuine)));
    }
    seeds
}
