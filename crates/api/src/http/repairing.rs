//! The HTTP endpoints of a member that restarts within its process to install a repaired database.

use std::rc::Rc;

use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response, StatusCode};

use super::{PLAIN_TEXT, error, query_pairs, typed};
use crate::grpc::{Call, Caller, Code, HttpBody, MethodInfo, RequestBody, Service, Status};

const REASON: &str = "this member is installing a repaired database";

/// Passes liveness probes, and refuses everything else.
#[derive(Clone, Copy, Debug)]
pub struct Repairing;

impl Service for Repairing {
    const METHODS: &'static [MethodInfo] = &[];

    fn grpc(self: &Rc<Self>, call: Call) {
        call.refuse(&Status::new(Code::Unavailable, REASON));
    }

    async fn http(self: Rc<Self>, request: Request<RequestBody>, _: Caller) -> Response<HttpBody> {
        let is_serializable = query_pairs(request.uri().query().unwrap_or_default())
            .any(|(name, value)| name == "serializable" && value == "true");

        let mut response = match request.uri().path() {
            "/livez" | "/livez/serializable_read" => typed(StatusCode::OK, PLAIN_TEXT, "ok\n"),
            "/health" if is_serializable => {
                typed(StatusCode::OK, PLAIN_TEXT, r#"{"health":"true","reason":""}"#)
            }
            "/health" => error(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!(r#"{{"health":"false","reason":"{REASON}"}}"#),
            ),
            _ => error(StatusCode::SERVICE_UNAVAILABLE, REASON),
        };
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}
