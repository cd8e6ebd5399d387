//! The interface between the server and the code that handles its requests.

use std::rc::Rc;
use std::sync::Arc;

use http::{Request, Response};

use super::body::{HttpBody, RequestBody};
use super::bounds::Bounds;
use super::budget::Budget;
use super::call::Call;
use super::caller::Caller;
use super::metrics::MethodInfo;
use crate::top::Accounting;

/// Handles the requests of a listener.
pub trait Service: 'static {
    /// The table of methods, used for metrics. A [`MethodId`](super::metrics::MethodId) is an index into it.
    const METHODS: &'static [MethodInfo];

    /// Dispatches a call to its handler, usually with a `match` on [`Call::path`]. Runs on the connection's thread and
    /// must not block.
    fn grpc(self: &Rc<Self>, call: Call);

    /// Returns the accounting state in which the calls of this service are counted, if there is one.
    fn accounting(&self) -> Option<&Arc<Accounting>> {
        None
    }

    /// Returns the budget for large requests and responses. Without one, they never wait.
    fn budget(&self) -> Option<&Arc<Budget>> {
        None
    }

    /// Returns the bounds on what clients can accumulate.
    fn bounds(&self) -> Option<&Arc<Bounds>> {
        None
    }

    /// Handles a request that is not gRPC.
    fn http(
        self: Rc<Self>,
        request: Request<RequestBody>,
        caller: Caller,
    ) -> impl Future<Output = Response<HttpBody>>;
}
