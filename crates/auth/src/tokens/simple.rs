//! Simple tokens, which have the form `<16 letters>.<Raft index>`.
//!
//! A token expires on a member a fixed time after its last use on that member. As in etcd, members do not tell each
//! other when a token is used.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

/// The default time after which an unused token expires.
const DEFAULT_TTL: Duration = Duration::from_secs(300);
/// The minimum interval between two scans for expired tokens. A scan runs only when a token is assigned.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The alphabet of a token's prefix.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// The length of a token's prefix.
const PREFIX_LETTERS: usize = 16;

/// The simple tokens that this member knows.
pub struct SimpleTokens {
    ttl: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tokens: HashMap<String, Token>,
    /// The number of `tokens` of each user that has any.
    counts: HashMap<String, usize>,
    next_sweep: Duration,
}

impl State {
    fn remove_if(&mut self, is_invalid: impl Fn(&Token) -> bool) {
        for (_, token) in self.tokens.extract_if(|_, token| is_invalid(token)) {
            if let Some(count) = self.counts.get_mut(&token.username) {
                *count -= 1;
            }
        }
        self.counts.retain(|_, count| *count > 0);
    }
}

struct Token {
    username: String,
    /// The last time at which the token is valid.
    until: Duration,
}

impl Default for SimpleTokens {
    fn default() -> Self {
        Self::new(DEFAULT_TTL)
    }
}

impl SimpleTokens {
    /// Creates an empty set of tokens that expire `ttl` after their last use. 0 selects the default of 300 seconds.
    pub fn new(ttl: Duration) -> Self {
        let ttl = if ttl.is_zero() { DEFAULT_TTL } else { ttl };
        Self { ttl, state: Mutex::default() }
    }

    pub(super) fn assign(&self, username: &str, prefix: &str, index: u64, now: Duration) -> String {
        let token = format!("{prefix}.{index}");
        let mut state = self.state.lock();
        if now >= state.next_sweep {
            state.next_sweep = now + SWEEP_INTERVAL;
            state.remove_if(|token| now > token.until);
        }
        let until = now.saturating_add(self.ttl);
        if state.tokens.insert(token.clone(), Token { username: username.to_owned(), until }).is_none() {
            *state.counts.entry(username.to_owned()).or_default() += 1;
        }
        token
    }

    /// Returns whether there are more than `max_tokens` tokens, and this user has more than an equal share of that number.
    pub fn has_too_many(&self, username: &str, max_tokens: usize) -> bool {
        let state = self.state.lock();
        state.tokens.len() > max_tokens
            && state.counts.get(username).is_some_and(|count| *count > max_tokens / state.counts.len())
    }

    /// Returns the user of a valid token, and restarts the token's TTL.
    pub(super) fn user_of(&self, token: &str, now: Duration) -> Option<String> {
        let mut state = self.state.lock();
        let known = state.tokens.get_mut(token).filter(|known| now <= known.until)?;
        known.until = now.saturating_add(self.ttl);
        Some(known.username.clone())
    }

    pub(super) fn forget_user(&self, username: &[u8]) {
        self.state.lock().remove_if(|token| token.username.as_bytes() == username);
    }

    pub(super) fn forget_all(&self) {
        self.state.lock().remove_if(|_| true);
    }
}

/// Returns the Raft index in a simple token, or `None` for any other token. The token was created by the entry at this
/// index plus 1, so a member can only verify the token after applying that entry.
pub fn index_of(token: &str) -> Option<u64> {
    let (_, index) = token.split_once('.')?;
    let digits = !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit());
    index.parse().ok().filter(|_| digits)
}

/// Generates the random prefix of a new token. `draw` must fill its argument with random bytes.
pub fn prefix(mut draw: impl FnMut(&mut [u8])) -> String {
    let mut letters = String::with_capacity(PREFIX_LETTERS);
    let mut bytes = [0; 2 * PREFIX_LETTERS];
    while letters.len() < PREFIX_LETTERS {
        draw(&mut bytes);
        for byte in bytes {
            // Use only bytes below 208, the largest multiple of 52 that fits in a byte, so that all 52 letters are
            // equally likely.
            if byte < 208 && letters.len() < PREFIX_LETTERS {
                letters.push(char::from(LETTERS[usize::from(byte % 52)]));
            }
        }
    }
    letters
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_token_lives_while_it_is_used() {
        let tokens = SimpleTokens::new(10 * SECOND);
        let token = tokens.assign("alice", "abc", 7, Duration::ZERO);
        assert_eq!(token, "abc.7");
        assert_eq!(tokens.user_of(&token, 10 * SECOND).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of(&token, 20 * SECOND).as_deref(), Some("alice"));
        assert_eq!(tokens.user_of(&token, 31 * SECOND), None);
        assert_eq!(tokens.user_of("abc.8", SECOND), None);
    }

    #[test]
    fn expired_tokens_are_dropped() {
        let tokens = SimpleTokens::new(SECOND);
        for index in 0..100 {
            tokens.assign("alice", "abc", index, index as u32 * SECOND);
        }
        assert!(tokens.state.lock().tokens.len() < 4);
    }

    #[test]
    fn only_the_users_that_hold_most_tokens_have_too_many() {
        let tokens = SimpleTokens::new(SECOND);
        let excess = |max| ["alice", "bob", "carol", "dave"].map(|user| tokens.has_too_many(user, max));
        for (user, count) in [("alice", 60), ("bob", 40), ("carol", 5)] {
            (0..count).for_each(|index| drop(tokens.assign(user, user, index, SECOND)));
        }
        assert_eq!(excess(105), [false; 4]);
        assert_eq!(excess(100), [true, true, false, false]);

        tokens.forget_user(b"alice");
        assert_eq!(excess(40), [false, true, false, false]);

        tokens.assign("bob", "later", 1, 3 * SECOND);
        assert_eq!(excess(1), [false; 4], "the other tokens have expired");
    }

    #[test]
    fn tokens_are_invalidated_per_user() {
        let tokens = SimpleTokens::default();
        let (alice, bob) = (tokens.assign("alice", "a", 1, SECOND), tokens.assign("bob", "b", 2, SECOND));
        tokens.forget_user(b"alice");
        assert_eq!(
            (tokens.user_of(&alice, SECOND), tokens.user_of(&bob, SECOND).as_deref()),
            (None, Some("bob"))
        );
        tokens.forget_all();
        assert_eq!(tokens.user_of(&bob, SECOND), None);
    }

    #[test]
    fn prefixes_are_letters_and_indexes_are_read() {
        let mut next = 0_u8;
        let prefix = prefix(|bytes| {
            for byte in bytes {
                *byte = next;
                next = next.wrapping_add(51);
            }
        });
        assert!(prefix.len() == 16 && prefix.bytes().all(|byte| byte.is_ascii_alphabetic()), "{prefix}");
        assert_eq!(index_of("abc.17"), Some(17));
        for junk in ["abc", "abc.", "abc.x", "a.b.1", "abc.+1", "abc.99999999999999999999"] {
            assert_eq!(index_of(junk), None, "{junk}");
        }
    }
}
