//! `--experimental-enable-grpc-logging`: logs every message that is received from or sent to a client.
//!
//! Passwords and auth tokens are removed, because logs are usually readable by more people than credentials should be.
//!
//! **Source**: etcd `server/etcdmain/grpc_proxy_logger.go` for the log messages and fields. Payloads are formatted like
//! those of `jsonpb`.

use std::cell::Cell;

use api::grpc::{CallContext, PREFIX_LEN, Status};
use api::services::methods::path;
use bytes::Bytes;
use client::{Code, Error};
use json_api::schema::MessageId;
use json_api::{Form, encode, routes};
use prost::Message;
use proto::etcdserverpb as pb;
use telemetry::log;

const REQUEST: LogNames =
    ("received payload logged as grpc.request.content field", "grpc.request.error", "grpc.request.content");
const RESPONSE: LogNames = (
    "returned response payload logged as grpc.response.content field",
    "grpc.response.error",
    "grpc.response.content",
);

/// The log message, the name of the error field, and the name of the payload field.
type LogNames = (&'static str, &'static str, &'static str);

/// Logs the messages of one call. Does nothing if payload logging is disabled.
pub(crate) struct Payloads(Option<CallLog>);

struct CallLog {
    path: String,
    messages: Option<(MessageId, MessageId)>,
    peer: Option<String>,
    /// Whether the call is still unfinished. If it is dropped in this state, it is logged as canceled by the client.
    is_open: Cell<bool>,
}

impl Payloads {
    pub(crate) fn of(context: &CallContext, wanted: bool) -> Self {
        Self(wanted.then(|| {
            let path = context.headers.path();
            let path = path.split_once('?').map_or(path, |(path, _)| path).to_owned();
            CallLog {
                messages: routes::messages(&path),
                peer: context.peer.address.map(|address| address.to_string()),
                is_open: Cell::new(is_bidi(&path)),
                path,
            }
        }))
    }

    /// Logs a message from the client.
    pub(crate) fn received(&self, message: &impl Message) {
        if let Some(call) = &self.0 {
            call.is_open.set(!is_server_streaming(&call.path));
            call.write(&REQUEST, None, &call.json(call.messages.map(|(request, _)| request), message));
        }
    }

    /// Logs the end of the client's request stream, with the error if there is one.
    pub(crate) fn receives_no_more(&self, reason: Option<&Status>) {
        if let Some(call) = &self.0 {
            call.is_open.set(false);
            let reason = reason.map_or_else(|| "EOF".to_owned(), long_text);
            call.write(&REQUEST, Some(&reason), "{}");
        }
    }

    /// Logs each of the framed messages sent to the client, with the outcome of sending them.
    pub(crate) fn sent(&self, mut frames: &[u8], outcome: &Result<(), Status>) {
        let Some(call) = &self.0 else { return };
        let error = outcome.as_ref().err().map(long_text);
        while let Some((prefix, rest)) = frames.split_first_chunk::<PREFIX_LEN>() {
            let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
            let (message, rest) = rest.split_at(length.min(rest.len()));
            let json = call.wire_json(call.messages.map(|(_, response)| response), message);
            call.write(&RESPONSE, error.as_deref(), &json);
            frames = rest;
        }
    }

    /// Logs the framed response or the error of a unary call.
    pub(crate) fn answered(&self, outcome: Result<&[u8], &Status>) {
        let Some(call) = &self.0 else { return };
        call.is_open.set(false);
        match outcome {
            Ok(frame) => self.sent(frame, &Ok(())),
            Err(status) => call.write(&RESPONSE, Some(&short_text(status)), ""),
        }
    }

    pub(crate) fn wanted(&self) -> bool {
        self.0.is_some()
    }
}

impl Drop for Payloads {
    fn drop(&mut self) {
        // If the call is still open when it is dropped, the client has canceled it. Log the cancellation.
        if let Some(call) = self.0.as_ref().filter(|call| call.is_open.get()) {
            let reason = long_text(&Status::canceled());
            match is_bidi(&call.path) {
                true => call.write(&REQUEST, Some(&reason), "{}"),
                false => call.write(&RESPONSE, Some(&reason), ""),
            }
        }
    }
}

impl CallLog {
    fn json(&self, id: Option<MessageId>, message: &impl Message) -> String {
        self.wire_json(id, &message.encode_to_vec())
    }

    fn wire_json(&self, id: Option<MessageId>, wire: &[u8]) -> String {
        let without = without_secrets(&self.path, id, wire);
        let mut json = Vec::new();
        let encoded =
            id.and_then(|id| encode(id, without.as_deref().unwrap_or(wire), Form::Record, &mut json).ok());
        match encoded {
            Some(()) => String::from_utf8_lossy(&json).into_owned(),
            None => String::new(),
        }
    }

    fn write(&self, side: &LogNames, error: Option<&str>, content: &str) {
        let (service, method) = self.path.trim_start_matches('/').split_once('/').unwrap_or_default();
        let mut fields: Vec<log::Field<'_>> = Vec::new();
        fields.extend(error.map(|error| (side.1, error.into())));
        fields.push((side.2, content.into()));
        fields.push(("grpc.service", service.into()));
        fields.push(("grpc.method", method.into()));
        fields.extend(self.peer.as_deref().map(|peer| ("peer.address", peer.into())));
        log::info(side.0, &fields);
    }
}

fn is_bidi(path: &str) -> bool {
    matches!(path, path::WATCH | path::LEASE_KEEP_ALIVE)
}

/// Returns whether a method takes one request and returns a stream of responses.
fn is_server_streaming(path: &str) -> bool {
    matches!(path, path::SNAPSHOT | path::OBSERVE | path::RANGE_STREAM)
}

/// Returns the message with its passwords and tokens removed, or `None` if its type has no such fields.
fn without_secrets(path: &str, id: Option<MessageId>, wire: &[u8]) -> Option<Vec<u8>> {
    let is_request = routes::messages(path).map(|(request, _)| request) == id;
    match (path, is_request) {
        (path::AUTHENTICATE, true) => {
            clear(wire, |message: &mut pb::AuthenticateRequest| message.password.clear())
        }
        (path::AUTHENTICATE, false) => {
            clear(wire, |message: &mut pb::AuthenticateResponse| message.token.clear())
        }
        (path::USER_ADD, true) => clear(wire, |message: &mut pb::AuthUserAddRequest| {
            message.password.clear();
            message.hashed_password.clear();
        }),
        (path::USER_CHANGE_PASSWORD, true) => {
            clear(wire, |message: &mut pb::AuthUserChangePasswordRequest| {
                message.password.clear();
                message.hashed_password.clear();
            })
        }
        _ => None,
    }
}

fn clear<M: Message + Default>(wire: &[u8], clear: impl FnOnce(&mut M)) -> Option<Vec<u8>> {
    // If the message cannot be decoded, its secrets cannot be removed, so an empty message is logged instead.
    let mut message = M::decode(Bytes::copy_from_slice(wire)).unwrap_or_default();
    clear(&mut message);
    Some(message.encode_to_vec())
}

fn error_of(status: &Status) -> Error {
    Error::Rpc { code: Code::from_i32(status.code as i32), message: status.message.to_string() }
}

fn short_text(status: &Status) -> String {
    error_of(status).to_string()
}

fn long_text(status: &Status) -> String {
    error_of(status).status_text()
}
