//! Converts errors from the cluster into the codes and messages that the page shows.

use client::{Client, Code, Error};
use web::Refusal;

use crate::Settings;

/// Maps the server's error texts to codes. The page uses the code to decide what to show, such as a login form.
const CODES: &[(&str, &str)] = &[
    ("user name is empty", "login"),
    ("invalid auth token", "login"),
    ("authentication failed, invalid user ID or password", "login"),
    ("permission denied", "denied"),
    ("user name not found", "no-user"),
    ("mvcc: required revision has been compacted", "compacted"),
    ("mvcc: required revision is a future revision", "future"),
    ("mvcc: database space exceeded", "full"),
    ("no leader", "no-leader"),
    ("request timed out", "no-leader"),
    ("not leader", "no-leader"),
];

/// Returns the code for the text of a server's error, if the page treats that error specially.
pub fn code_of(message: &str) -> Option<&'static str> {
    let message = message.strip_prefix("etcdserver: ")?;
    CODES.iter().find(|(text, _)| *text == message).map(|(_, code)| *code)
}

/// If an error's message is itself a formatted gRPC error (`rpc error: … desc = X`), returns an error with just the
/// message X. The server reports a rejected watch in this nested form.
pub fn innermost(error: &Error) -> Error {
    match error {
        Error::Rpc { code, message } if message.starts_with("rpc error: ") => {
            let inner = message.split_once(" desc = ").map_or(&message[..], |(_, inner)| inner);
            Error::Rpc { code: *code, message: inner.to_owned() }
        }
        _ => error.clone(),
    }
}

/// Converts the error of a request to the cluster.
pub fn refusal(settings: &Settings, client: &Client, error: &Error) -> Refusal {
    let error = &innermost(error);
    if let Some((_, code)) = CODES.iter().find(|(text, _)| error.is_server(text)) {
        // The hints of etcdctl for these errors are about its flags and commands, so the console has its own.
        let hint = match *code {
            "compacted" => ". The cluster no longer has that revision. Choose a later one.",
            "future" => ". The cluster has not reached that revision yet.",
            "full" | "no-leader" => ". See the Doctor page for details.",
            _ => "",
        };
        return Refusal::new(code, format!("{error}{hint}"));
    }
    if matches!(error.code(), Some(Code::DeadlineExceeded | Code::Unavailable)) {
        return match client.unreachable() {
            Some(unreachable) => unreached(settings, &unreachable),
            None => Refusal::new(
                "no-leader",
                "The request timed out. The cluster may have no leader because it has lost quorum: members may be down \
                 or partitioned.",
            ),
        };
    }
    let is_large =
        error.code() == Some(Code::ResourceExhausted) && error.to_string().contains("received message");
    Refusal::new(if is_large { "large" } else { "failed" }, advised(settings, &error.to_string()))
}

pub fn unreached(settings: &Settings, (endpoint, reason): &(String, String)) -> Refusal {
    let reason = reason.strip_prefix("transport: ").unwrap_or(reason);
    let reason = reason.strip_prefix("Error while dialing: ").unwrap_or(reason);
    Refusal::new("unreachable", format!("Cannot connect to {endpoint}: {}", advised(settings, reason)))
}

fn advised(settings: &Settings, text: &str) -> String {
    let advice = (settings.advise)(text).map(|sentence| format!(". {sentence}"));
    format!("{text}{}", advice.unwrap_or_default())
}
