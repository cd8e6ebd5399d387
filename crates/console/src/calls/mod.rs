//! Dispatches the page's calls by name. Every call that modifies the cluster is named `change/…` and is in [`change`].

mod archive;
mod browse;
mod change;
mod cluster;
mod formats;
mod leases;
mod mass_deletions;
mod objects;
mod overview;
mod recent_changes;
mod restorable;
mod scan;
mod top;
mod users;
mod value;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
pub use users::authentication;
use web::{Caller, Refusal};

use crate::sessions::{Connection, SessionEnd};
use crate::wire::{Long, Span};
use crate::{Console, permissions};

/// Handles one call.
pub async fn call(console: &Console, caller: &Caller, name: &str, input: Value) -> Result<Value, Refusal> {
    match name {
        "hello" => return users::hello(console, caller).await,
        "login" => return users::login(console, caller, read(input)?).await,
        "logout" => {
            console.sessions.logout(caller);
            return Ok(json!({}));
        }
        _ => {}
    }

    // This comes before the connection, so that a logout in between also ends a new watch.
    let session_end = console.sessions.end_of(caller);
    let connection = match console.sessions.connection(caller).await {
        // The doctor explains why the login from the command line fails, for example without a quorum.
        Err(_) if name == "doctor" && console.sessions.uses_command_line(caller) => {
            return cluster::doctor(
                &console.sessions.endpoints,
                &console.settings.access.options.credentials,
            )
            .await;
        }
        result => result?,
    };

    match dispatch(console, caller, &connection, session_end, name, input).await {
        Err(refusal) => Err(Box::pin(permissions::explain(&connection, name, refusal)).await),
        answer => answer,
    }
}

async fn dispatch(
    console: &Console,
    caller: &Caller,
    connection: &Connection,
    session_end: SessionEnd,
    name: &str,
    input: Value,
) -> Result<Value, Refusal> {
    if let Some(name) = name.strip_prefix("change/") {
        return match console.settings.read_only {
            true => Err(Refusal::new(
                "read-only",
                "Changes are disabled because the console was started with --read-only.",
            )),
            false => change::call(connection, name, input).await,
        };
    }
    if let Some(name) = name.strip_prefix("archive/") {
        return archive::call(console, connection, name, input).await;
    }
    match name {
        "now" => browse::now(connection).await,
        "children" => browse::children(connection, read(input)?).await,
        "counts" => browse::counts(connection, read(input)?).await,
        "get" => value::get(connection, read(input)?).await,
        "history" => value::history(connection, read(input)?).await,
        "restorable" => restorable::preview(connection, read(input)?).await,
        "changes" => recent_changes::changes(connection, read(input)?).await,
        "search" => scan::search(connection, read(input)?).await,
        "measure" => scan::measure(connection, read(input)?).await,
        "watch" => {
            let Watch { name, span, revision } = read(input)?;
            console.tabs.watch(caller, name, &connection.client, &span, revision.0, session_end)?;
            Ok(json!({}))
        }
        "unwatch" => {
            let Unwatch { name } = read(input)?;
            console.tabs.unwatch(caller, &name);
            Ok(json!({}))
        }
        "check" => formats::check(read(input)?),
        "leases" => leases::leases(connection, read(input)?).await,
        "locks" => leases::locks(connection).await,
        "people" => users::people(connection).await,
        "overview" => overview::overview(connection, console.name.as_deref()).await,
        "members" => cluster::members(connection).await,
        "metrics" => cluster::metrics(connection).await,
        "top" => top::top(connection, read(input)?).await,
        "backups" => cluster::backups(connection).await,
        "doctor" => cluster::doctor(&connection.endpoints, &connection.options.credentials).await,
        _ => Err(Refusal::unknown(name)),
    }
}

#[derive(Deserialize)]
struct Watch {
    name: String,
    span: Span,
    /// The last revision that the page has seen.
    revision: Long,
}

#[derive(Deserialize)]
struct Unwatch {
    name: String,
}

/// Deserializes the input of a call.
fn read<T: DeserializeOwned>(input: Value) -> Result<T, Refusal> {
    serde_json::from_value(input).map_err(|error| Refusal::new("input", error.to_string()))
}
