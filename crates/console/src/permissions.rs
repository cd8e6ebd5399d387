//! The keys that a user may read and write, according to the user's roles.
//!
//! The page uses them to decide what it offers. Only the cluster enforces them.

use bytes::Bytes;
use client::proto::authpb::{Permission, permission};
use client::proto::etcdserverpb as pb;
use client::{Credentials, prefix_end};
use futures_util::future::join_all;
use history::escaped;
use web::Refusal;

use crate::sessions::Connection;
use crate::wire::{Octets, Span, successor};

/// The number of key ranges that an explanation names.
const MAX_NAMED_SPANS: usize = 5;

/// Both lists are sorted, and the ranges of a list do not overlap.
pub struct Permissions {
    pub readable: Vec<Span>,
    pub writable: Vec<Span>,
    /// Whether the user is known to lack the root role.
    is_restricted: bool,
}

impl Permissions {
    pub fn unrestricted() -> Self {
        Self { readable: vec![Span::everything()], writable: vec![Span::everything()], is_restricted: false }
    }

    /// Reads the permissions while authentication is enabled. Every user may query their own account and roles.
    pub async fn read(connection: &Connection) -> Result<Self, Refusal> {
        let Some(user) = connection.user() else {
            // The console has only an auth token and does not know whose it is, so it cannot look up the roles.
            return match connection.options.credentials {
                Credentials::Token(_) => Ok(Self::unrestricted()),
                _ => Err(Refusal::new(
                    "login",
                    "Authentication is enabled. Log in with your user name and password.",
                )),
            };
        };

        let roles = match connection.ask(pb::AuthUserGetRequest { name: user.clone() }).await {
            Err(refusal) if refusal.code == "no-user" => {
                let text = format!("The cluster has no user {}. Log in as another user.", escaped(user));
                return Err(Refusal::new("login", text));
            }
            account => account?.roles,
        };
        if roles.iter().any(|role| role == "root") {
            return Ok(Self::unrestricted());
        }

        let asked = roles.into_iter().map(|role| connection.ask(pb::AuthRoleGetRequest { role }));
        let mut grants = Vec::new();
        for role in join_all(asked).await {
            grants.extend(role?.perm);
        }

        let except = |kind| merged(grants.iter().filter(|grant| grant.perm_type() != kind).map(span_of));
        Ok(Self {
            readable: except(permission::Type::Write),
            writable: except(permission::Type::Read),
            is_restricted: true,
        })
    }
}

/// If the cluster has denied a call, adds what the user may do.
pub async fn explain(connection: &Connection, call: &str, refusal: Refusal) -> Refusal {
    let is_unexplained = refusal.code == "denied" && refusal.text.ends_with("permission denied");
    let (true, Some(user)) = (is_unexplained, connection.user()) else { return refusal };
    let Ok(Permissions { readable, writable, is_restricted: true }) = Permissions::read(connection).await
    else {
        return refusal;
    };

    let user = escaped(user);
    let (readable, writable) = (in_words(&readable), in_words(&writable));
    let explanation = match call {
        "children" | "get" | "history" | "changes" | "search" | "measure" | "restorable" => {
            format!("{user} may read {readable}")
        }
        "change/put" | "change/restore" | "change/rename" | "change/delete" | "change/delete-span"
        | "change/renew" | "change/revoke" => format!("{user} may read {readable}, and may write {writable}"),
        _ => format!("This needs the root role, which {user} does not have"),
    };
    Refusal { text: format!("{}. {explanation}.", refusal.text), ..refusal }
}

/// Returns the key range of a permission. The root role's permission has an empty start key, which is invalid in
/// requests, so it is converted to the range of all keys.
pub fn span_of(grant: &Permission) -> Span {
    if grant.key.is_empty() && grant.range_end == b"\0"[..] {
        return Span::everything();
    }
    Span { from: Octets(grant.key.clone()), to: Octets(grant.range_end.clone()) }
}

/// Sorts the ranges, and joins those that overlap.
fn merged(spans: impl Iterator<Item = Span>) -> Vec<Span> {
    let mut spans = Vec::from_iter(spans);
    spans.sort_by(|one, other| one.from.0.cmp(&other.from.0));

    let mut merged = Vec::<Span>::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if End::Before(span.from.0.clone()) < End::of(last) => {
                if End::of(&span) > End::of(last) {
                    last.to = span.to;
                }
            }
            _ => merged.push(span),
        }
    }
    merged
}

#[derive(PartialEq, PartialOrd)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn of(span: &Span) -> Self {
        match &span.to.0[..] {
            b"" => Self::Before(successor(&span.from.0)),
            b"\0" => Self::Unbounded,
            _ => Self::Before(span.to.0.clone()),
        }
    }
}

fn in_words(spans: &[Span]) -> String {
    if spans.is_empty() {
        return "no keys".to_owned();
    }
    if spans == [Span::everything()] {
        return "all keys".to_owned();
    }

    let mut names = Vec::from_iter(spans.iter().take(MAX_NAMED_SPANS).map(|Span { from, to }| {
        let first = escaped(&from.0);
        match &to.0[..] {
            b"" => format!("the key {first}"),
            b"\0" => format!("the keys from {first} onwards"),
            end if prefix_end(&from.0) == end => format!("the prefix {first}"),
            end => format!("the keys from {first} up to {}", escaped(end)),
        }
    }));
    if spans.len() > MAX_NAMED_SPANS {
        names.push(format!("{} more ranges", spans.len() - MAX_NAMED_SPANS));
    }
    format!("only {}", names.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_permissions_are_joined() {
        for (granted, expected) in [
            (&[][..], "no keys"),
            (&[("b/", "b0"), ("a/", "a0")], "only the prefix a/ and the prefix b/"),
            (&[("a/x", ""), ("a/", "a0"), ("a/b/", "a/b0")], "only the prefix a/"),
            (&[("a/", ""), ("a/", "a0")], "only the prefix a/"),
            (&[("a", "d"), ("c", "f"), ("f", "")], "only the keys from a up to f and the key f"),
            (&[("a", "d"), ("c", "\0")], "only the keys from a onwards"),
            (&[("a", "d"), ("\0", "\0")], "all keys"),
        ] {
            let spans =
                granted.iter().map(|&(from, to)| Span { from: Octets(from.into()), to: Octets(to.into()) });
            assert_eq!(in_words(&merged(spans)), expected);
        }
    }
}
