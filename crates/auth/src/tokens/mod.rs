//! Auth tokens, which a user obtains with a password and then sends with each request.
//!
//! There are three token providers:
//! - *simple*: A token is random text plus a Raft index. It is assigned when the request is applied, so every member
//!   knows every token. Tokens are kept in memory and are lost on restart.
//! - *jwt*: The member that receives the request signs the token, and any member with the key can verify it. No state
//!   is kept.
//! - *none*: Password authentication always fails.
//!
//! **Source**: etcd `server/auth/{simple_token,jwt,nop,options}.go`.

mod jwt;
mod simple;

use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::check::Identity;
use crate::error::AuthError;

pub use jwt::{Jwt, JwtOptions, KeyError, SignMethod};
pub use simple::{SimpleTokens, index_of, prefix};

/// The token provider of a member, which issues and verifies tokens.
pub enum Tokens {
    /// Simple tokens, which every member keeps in memory.
    Simple(SimpleTokens),
    Jwt(Box<Jwt>),
    /// No tokens are issued or accepted.
    None,
}

impl Tokens {
    /// Creates a simple token for a user, and returns it. `index` is the Raft index of the Authenticate request
    /// minus 1. Returns an empty string if the provider is not `Simple`; JWTs are created by [`Tokens::sign`].
    pub fn assign(&self, username: &str, prefix: &str, index: u64, now: Duration) -> String {
        match self {
            Self::Simple(tokens) => tokens.assign(username, prefix, index, now),
            Self::Jwt(_) | Self::None => String::new(),
        }
    }

    /// Returns the token to send to a user whose Authenticate request was applied. `assigned` is the result of
    /// [`Tokens::assign`].
    ///
    /// # Errors
    /// Fails if this member cannot issue tokens.
    pub fn sign(&self, assigned: String, who: &Identity, unix: Duration) -> Result<String, AuthError> {
        match self {
            Self::Simple(_) => Ok(assigned),
            Self::Jwt(jwt) => jwt.sign(who, unix),
            Self::None => Err(AuthError::AuthFailed),
        }
    }

    /// Returns the identity of a token's user. `revision` is the current auth revision. It is used as the identity's
    /// revision for simple tokens, which do not contain an auth revision.
    ///
    /// # Errors
    /// Fails if the token is invalid or has expired.
    pub fn identify(
        &self,
        token: &str,
        revision: u64,
        now: Duration,
        unix: Duration,
    ) -> Result<Identity, AuthError> {
        let found = match self {
            Self::Simple(tokens) => {
                tokens.user_of(token, now).map(|username| Identity { username, revision })
            }
            Self::Jwt(jwt) => jwt.verify(token, unix),
            Self::None => None,
        };
        found.ok_or(AuthError::InvalidToken)
    }

    /// Invalidates all simple tokens of a user.
    pub fn forget_user(&self, username: impl AsRef<[u8]>) {
        if let Self::Simple(tokens) = self {
            tokens.forget_user(username.as_ref());
        }
    }

    pub fn forget_all(&self) {
        if let Self::Simple(tokens) = self {
            tokens.forget_all();
        }
    }
}

impl Default for Tokens {
    fn default() -> Self {
        Self::Simple(SimpleTokens::default())
    }
}

/// Returns a short hash of a token that is safe to write to the server log.
pub fn fingerprint(token: &str) -> String {
    gotext::hex(&Sha256::digest(token)[..6])
}

/// The configuration of a token provider.
#[derive(Clone, Debug)]
pub enum TokenOptions {
    /// Simple tokens that expire `ttl` after their last use. A `ttl` of 0 means 300 seconds.
    Simple {
        ttl: Duration,
    },
    Jwt(JwtOptions),
    /// No tokens are issued or accepted.
    None,
}

impl TokenOptions {
    /// Creates the token provider.
    ///
    /// # Errors
    /// Fails if a JWT key cannot be used.
    pub fn build(&self) -> Result<Tokens, KeyError> {
        Ok(match self {
            Self::Simple { ttl } => Tokens::Simple(SimpleTokens::new(*ttl)),
            Self::Jwt(options) => Tokens::Jwt(Box::new(Jwt::new(options)?)),
            Self::None => Tokens::None,
        })
    }
}

impl Default for TokenOptions {
    fn default() -> Self {
        Self::Simple { ttl: Duration::ZERO }
    }
}
