//! gRPC status codes, and the encoding of a status in trailers.
//!
//! **Source**: the gRPC over HTTP/2 specification; the codes follow `google.golang.org/grpc/codes`.

use std::borrow::Cow;
use std::fmt;
use std::rc::Rc;

use http2::{Field, Head};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The ASCII characters that are percent-encoded in `grpc-message`. Non-ASCII bytes are always encoded.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    /// The call succeeded.
    Ok = 0,
    /// The client canceled the call.
    Canceled = 1,
    /// An error that has no more specific code.
    Unknown = 2,
    /// The request is invalid regardless of the server's state.
    InvalidArgument = 3,
    /// The client's deadline passed.
    DeadlineExceeded = 4,
    /// A requested entity does not exist.
    NotFound = 5,
    /// The entity to be created already exists.
    AlreadyExists = 6,
    /// The authenticated user lacks permission.
    PermissionDenied = 7,
    /// A quota or limit was exceeded.
    ResourceExhausted = 8,
    /// The system is not in the state that the operation requires.
    FailedPrecondition = 9,
    /// The operation was aborted because of a conflict.
    Aborted = 10,
    /// A value is outside the valid range.
    OutOfRange = 11,
    /// The service or method does not exist or is not supported.
    Unimplemented = 12,
    /// An internal invariant was violated.
    Internal = 13,
    /// The service is temporarily unavailable, and the client may retry.
    Unavailable = 14,
    /// Data is lost or corrupt.
    DataLoss = 15,
    /// The request has no valid credentials.
    Unauthenticated = 16,
}

impl Code {
    /// All codes, indexed by their numeric value.
    pub const ALL: [Code; 17] = [
        Code::Ok,
        Code::Canceled,
        Code::Unknown,
        Code::InvalidArgument,
        Code::DeadlineExceeded,
        Code::NotFound,
        Code::AlreadyExists,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::Aborted,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Internal,
        Code::Unavailable,
        Code::DataLoss,
        Code::Unauthenticated,
    ];

    /// Returns the name that etcd uses in metric labels and in formatted errors.
    pub const fn name(self) -> &'static str {
        telemetry::metrics::grpc::CODES[self as usize]
    }

    /// Returns the `grpc-status` header field for this code.
    fn field(self) -> Rc<Field> {
        Field::new("grpc-status", (self as u8).to_string())
    }
}

/// The error with which a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The gRPC status code.
    pub code: Code,
    /// The error message that the client sees.
    pub message: Cow<'static, str>,
}

impl Status {
    /// Creates a status from a code and a message.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns the status of a call whose deadline has passed.
    pub fn deadline_exceeded() -> Self {
        Self::new(Code::DeadlineExceeded, "context deadline exceeded")
    }

    /// Returns the status of a call that the client canceled.
    pub fn canceled() -> Self {
        Self::new(Code::Canceled, "context canceled")
    }

    /// Adds the status to headers or trailers.
    pub(crate) fn add_to(&self, head: Head) -> Head {
        // Send the message as a literal. Error messages vary between calls, so adding them to the HPACK table would only
        // evict useful entries.
        head.with(self.code.field()).with(Field::literal("grpc-message", escape(&self.message)))
    }
}

/// Returns the trailers of a successful call.
pub(crate) fn ok_trailers() -> Head {
    // The protocol allows leaving out the empty message, but etcd sends it, and the Erlang client eetcd requires it.
    Head::trailers().with(Code::Ok.field()).with(Field::new("grpc-message", ""))
}

impl fmt::Display for Status {
    /// Formats the status like a gRPC-Go error. etcd embeds this format in texts such as watch cancel reasons.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {} desc = {}", self.code.name(), self.message)
    }
}

impl std::error::Error for Status {}

fn escape(message: &str) -> String {
    utf8_percent_encode(message, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_stand_at_their_number() {
        for (number, code) in Code::ALL.iter().enumerate() {
            assert_eq!(*code as usize, number);
            assert_eq!(code.field().value(), number.to_string().as_bytes());
        }
    }

    #[test]
    fn messages_are_percent_encoded() {
        let encoded = escape("100% of\nñ ~");
        assert_eq!(encoded, "100%25 of%0A%C3%B1 ~");
    }

    #[test]
    fn a_status_prints_as_gos() {
        let status = Status::new(Code::PermissionDenied, "etcdserver: permission denied");
        assert_eq!(
            status.to_string(),
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        );
    }
}
