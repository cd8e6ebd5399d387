//! Finds out whether a member is running, before `member replace` removes it.
//!
//! A refused TLS handshake or login shows that a server is running at the URL, although not which one. It must not pass
//! for a member that is down.

use std::time::Duration;

use client::proto::etcdserverpb as pb;
use client::{Client, Code, Credentials, Error, Options};

/// The parts of a connection error which show that a server has taken part in a TLS handshake. A connection that is
/// only accepted and closed shows nothing, because a load balancer does that for a member that is down.
const TLS_ERRORS: [&str; 4] = ["tls: ", "x509: ", "looked like TLS", "an HTTPS server"];

/// What a client URL answers to a status request.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// The status of the member with this ID.
    Member(u64),
    /// A server is running, but does not say which member it is, for this reason.
    Refusal(String),
    /// No server responds.
    Silence,
}

/// Asks the only endpoint of `options` which member it is. Each request may take `timeout`.
pub async fn probe(mut options: Options, timeout: Duration) -> Reply {
    // A failure here is part of the answer, and must not become a hint about the endpoints that the user gave.
    options.on_failure = None;

    // A login that times out does not say why there was no connection, so ask without credentials first.
    let anonymous = ask(Options { credentials: Credentials::None, ..options.clone() }, timeout).await;
    if !matches!(anonymous, Reply::Refusal(_)) || options.credentials == Credentials::None {
        return anonymous;
    }

    match ask(options, timeout).await {
        Reply::Silence => anonymous,
        reply => reply,
    }
}

async fn ask(options: Options, timeout: Duration) -> Reply {
    let client = match Client::connect(options).await {
        Ok(client) => client,
        Err(error) => return classify(&error, None),
    };

    match client.with_timeout(timeout).call(pb::StatusRequest::default()).await {
        Ok(pb::StatusResponse { header: Some(header), .. }) => Reply::Member(header.member_id),
        Ok(_) => Reply::Refusal("its response names no member".to_owned()),
        Err(error) => classify(&error, client.unreachable().map(|(_, reason)| reason)),
    }
}

/// Interprets a failed call. `connection_error` is why the client has no connection, if it has none.
fn classify(error: &Error, connection_error: Option<String>) -> Reply {
    if let Some(reason) = connection_error
        && TLS_ERRORS.iter().any(|text| reason.contains(text))
    {
        return Reply::Refusal(reason);
    }

    match error {
        Error::Rpc { message, .. } if message.starts_with("etcdserver: ") => {
            Reply::Refusal(error.to_string())
        }
        // The client itself, or a load balancer, reports these for a member that is down.
        Error::DeadlineExceeded | Error::Rpc { code: Code::Unavailable | Code::DeadlineExceeded, .. } => {
            Reply::Silence
        }
        _ => Reply::Refusal(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_the_lack_of_a_server_is_silence() {
        let is_silence = |error: Error, connection_error: Option<&str>| {
            classify(&error, connection_error.map(str::to_owned)) == Reply::Silence
        };
        let rpc = |code, message: &str| Error::Rpc { code, message: message.to_owned() };
        let handshake = |cause: &str| format!("transport: authentication handshake failed: {cause}");

        assert!(is_silence(Error::DeadlineExceeded, Some("connect: connection refused")));
        assert!(is_silence(Error::DeadlineExceeded, Some(&handshake("EOF"))));
        assert!(is_silence(rpc(Code::Unavailable, "no healthy upstream"), None));

        let unknown_ca = handshake("x509: certificate signed by unknown authority");
        assert!(!is_silence(Error::DeadlineExceeded, Some(&unknown_ca)));
        assert!(!is_silence(rpc(Code::PermissionDenied, "etcdserver: permission denied"), None));
        assert!(!is_silence(rpc(Code::Unauthenticated, "etcdserver: invalid auth token"), None));
        assert!(!is_silence(rpc(Code::Unavailable, "etcdserver: no leader"), None));
    }

    #[tokio::test]
    async fn a_server_that_answers_with_a_tls_alert_is_running() {
        const ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 50];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options {
            credentials: Credentials::Password { name: "root".to_owned(), password: "secret".to_owned() },
            ..Options::new([format!("http://{}", listener.local_addr().unwrap())])
        };
        tokio::spawn(async move {
            let mut connections = Vec::new();
            while let Ok((mut connection, _)) = listener.accept().await {
                connection.write_all(&ALERT).await.unwrap();
                connections.push(connection);
            }
        });

        let reply = probe(options, Duration::from_secs(2)).await;
        assert!(matches!(&reply, Reply::Refusal(reason) if reason.contains("TLS")), "{reply:?}");
    }
}
