//! The two generations of etcd's JSON gateway, which differ in how they parse requests and format errors, stream
//! messages and HTTP statuses.
//!
//! etcd 3.6 switched to a new gateway, and clients depend on the differences. The older gateway repeats an error's
//! message in the field `error`, and adds more fields to an error that ends a stream.
//!
//! **Source**: `runtime/errors.go` and `handler.go` in `grpc-gateway` 1.16 and in `grpc-gateway/v2`.

use crate::encode::{Form, write_string};
use crate::schema::MessageId;
use crate::streaming::Streaming;
use crate::{DecodeError, EncodeError, decode, encode, older};

/// Which version of etcd's JSON gateway to emulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Generation {
    /// The gateway of etcd 3.5 and earlier.
    First,
    /// The gateway of etcd 3.6 and later.
    Second,
}

/// The HTTP status and its reason phrase for each gRPC code, indexed by code.
const STATUSES: [(u16, &str); 17] = [
    (200, "OK"),
    (499, ""),
    (500, "Internal Server Error"),
    (400, "Bad Request"),
    (504, "Gateway Timeout"),
    (404, "Not Found"),
    (409, "Conflict"),
    (403, "Forbidden"),
    (429, "Too Many Requests"),
    (400, "Bad Request"),
    (409, "Conflict"),
    (400, "Bad Request"),
    (501, "Not Implemented"),
    (500, "Internal Server Error"),
    (503, "Service Unavailable"),
    (500, "Internal Server Error"),
    (401, "Unauthorized"),
];
const CANCELED: u8 = 1;

impl Generation {
    /// Converts a JSON value to the protobuf encoding of message `id`.
    pub fn decode(self, id: MessageId, value: &[u8]) -> Result<Vec<u8>, DecodeError> {
        match self {
            Self::First => older::decode(id, value),
            Self::Second => decode(id, value),
        }
    }

    /// Returns the HTTP status for a gRPC code.
    pub fn http_status(self, code: u8) -> u16 {
        self.status(code).0
    }

    fn status(self, code: u8) -> (u16, &'static str) {
        match (self, code) {
            (Self::First, CANCELED) => (408, "Request Timeout"),
            _ => STATUSES.get(usize::from(code)).copied().unwrap_or((500, "Internal Server Error")),
        }
    }

    /// Returns the body of an error response.
    pub fn error(self, code: u8, message: &str) -> Vec<u8> {
        let code = ("code", Value::Number(code.into()));
        let text = ("message", Value::Text(message));
        match self {
            Self::First => object(&[("error", Value::Text(message)), code, text], Form::Line),
            Self::Second => object(&[code, text], Form::Plain),
        }
    }

    /// Returns the final message of a stream that ends with an error.
    pub fn error_line(self, code: u8, message: &str) -> Vec<u8> {
        let number = Value::Number(code.into());
        let text = ("message", Value::Text(message));
        let (status, words) = self.status(code);
        let (fields, end) = match self {
            Self::First => {
                let status =
                    [("http_code", Value::Number(status)), text, ("http_status", Value::Text(words))];
                ([&[("grpc_code", number)][..], &status].concat(), "}")
            }
            Self::Second => (vec![("code", number), text], "}\n"),
        };
        [b"{\"error\":", object(&fields, Form::Line).as_slice(), end.as_bytes()].concat()
    }

    /// Converts a protobuf message to the body of a unary response.
    pub fn message(self, id: MessageId, wire: &[u8]) -> Result<Vec<u8>, EncodeError> {
        let mut json = Vec::new();
        encode(id, wire, self.unary_form(), &mut json)?;
        Ok(json)
    }

    /// Like [`Generation::message`], for a message of `len` bytes that arrives in pieces. Returns `None` if messages of
    /// this type can only be converted as a whole.
    pub fn streaming(self, id: MessageId, len: usize) -> Option<Streaming> {
        Streaming::new(id, len, self.unary_form())
    }

    fn unary_form(self) -> Form {
        match self {
            Self::First => Form::Line,
            Self::Second => Form::Plain,
        }
    }

    /// Converts a protobuf message to one line of a streamed response.
    pub fn line(self, id: MessageId, wire: &[u8]) -> Result<Vec<u8>, EncodeError> {
        let mut json = b"{\"result\":".to_vec();
        encode(id, wire, Form::Line, &mut json)?;
        json.extend_from_slice(b"}\n");
        Ok(json)
    }
}

/// Calls [`Generation::http_status`] for the gateway of etcd 3.6 and later.
pub fn http_status(code: u8) -> u16 {
    Generation::Second.http_status(code)
}

/// Calls [`Generation::error`] for the gateway of etcd 3.6 and later.
pub fn error(code: u8, message: &str) -> Vec<u8> {
    Generation::Second.error(code, message)
}

/// Calls [`Generation::error_line`] for the gateway of etcd 3.6 and later.
pub fn error_line(code: u8, message: &str) -> Vec<u8> {
    Generation::Second.error_line(code, message)
}

/// Calls [`Generation::message`] for the gateway of etcd 3.6 and later.
pub fn message(id: MessageId, wire: &[u8]) -> Result<Vec<u8>, EncodeError> {
    Generation::Second.message(id, wire)
}

/// Calls [`Generation::line`] for the gateway of etcd 3.6 and later.
pub fn line(id: MessageId, wire: &[u8]) -> Result<Vec<u8>, EncodeError> {
    Generation::Second.line(id, wire)
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u16),
    Text(&'a str),
}

/// Formats a JSON object, omitting fields that are zero or empty.
fn object(fields: &[(&str, Value<'_>)], form: Form) -> Vec<u8> {
    let mut json = Vec::new();
    for (name, value) in fields {
        if matches!(value, Value::Number(0) | Value::Text("")) {
            continue;
        }
        json.push(if json.is_empty() { b'{' } else { b',' });
        write_string(name, form, &mut json);
        json.push(b':');
        match value {
            Value::Number(number) => json.extend_from_slice(number.to_string().as_bytes()),
            Value::Text(text) => write_string(text, form, &mut json),
        }
    }
    if json.is_empty() {
        json.push(b'{');
    }
    json.push(b'}');
    json
}

#[cfg(test)]
mod tests {
    use super::Generation::{First, Second};
    use super::*;

    #[test]
    fn errors_have_upstreams_form() {
        let check = |json: Vec<u8>, expected: &str| assert_eq!(String::from_utf8(json).unwrap(), expected);
        check(Second.error(5, "Not Found"), r#"{"code":5,"message":"Not Found"}"#);
        check(Second.error(2, ""), r#"{"code":2}"#);
        check(Second.error_line(3, "a<b"), "{\"error\":{\"code\":3,\"message\":\"a\\u003cb\"}}\n");
        check(First.error(3, "a<b"), r#"{"error":"a\u003cb","code":3,"message":"a\u003cb"}"#);
        check(First.error(2, ""), r#"{"code":2}"#);
        check(
            First.error_line(5, "x"),
            r#"{"error":{"grpc_code":5,"http_code":404,"message":"x","http_status":"Not Found"}}"#,
        );
    }

    #[test]
    fn every_code_has_a_status() {
        let statuses =
            |generation: Generation| (0..=17).map(|code| generation.http_status(code)).collect::<Vec<_>>();
        let expected =
            [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401, 500];
        assert_eq!(statuses(Second), expected);
        assert_eq!((statuses(First)[1], &statuses(First)[2..]), (408, &expected[2..]));
    }
}
