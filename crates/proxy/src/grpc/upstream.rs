//! Forwards requests to the cluster, applying the caller's credentials, the namespace and revision ordering.
//!
//! Each worker thread has its own client, so a response is read on the thread that is waiting for it. The caller's auth
//! token and deadline are forwarded with every call. No other metadata is forwarded.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

use api::grpc::{CallContext, Code, Status};
use bytes::Bytes;
use client::internal::Namespace;
use client::{Client, Rpc};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

thread_local! {
    /// The index of the worker that runs on this thread.
    static WORKER: Cell<usize> = const { Cell::new(0) };
}

/// Records the index of the worker that runs on the current thread.
pub(crate) fn set_worker_index(number: usize) {
    WORKER.set(number);
}

/// A function that extracts the header from a response.
type HeaderOf<R> = fn(&<R as Rpc>::Response) -> Option<&pb::ResponseHeader>;

/// With `--experimental-serializable-ordering`, a read is retried if its response is older than one that a client has
/// already seen. It is retried at most this many times per endpoint.
const ORDERING_ROUNDS: usize = 5;

/// The proxy's connections to the cluster.
pub(crate) struct Upstream {
    clients: Vec<Client>,
    pub(crate) namespace: Namespace,
    /// The highest revision returned to any client. It is tracked only with `--experimental-serializable-ordering`.
    newest_revision: Option<AtomicI64>,
}

impl Upstream {
    /// `clients` must contain one client per worker.
    pub(crate) fn new(clients: Vec<Client>, namespace: &str, ordering: bool) -> Self {
        let newest_revision = ordering.then(AtomicI64::default);
        Self { clients, namespace: Namespace::new(namespace), newest_revision }
    }

    /// Returns the current worker's client, without an auth token or a deadline.
    pub(crate) fn client(&self) -> &Client {
        &self.clients[WORKER.get()]
    }

    /// Returns the current worker's client, with the caller's auth token and deadline.
    pub(crate) fn client_for(&self, context: &CallContext) -> Client {
        on_behalf_of(self.client(), context)
    }

    /// Like [`Upstream::client_for`], but for calls that are made on the first worker.
    pub(crate) fn first_client_for(&self, context: &CallContext) -> Client {
        on_behalf_of(&self.clients[0], context)
    }

    /// Forwards a request unchanged.
    pub(crate) async fn call<R: Rpc>(
        &self,
        context: &CallContext,
        request: R,
    ) -> Result<R::Response, Status> {
        self.client_for(context).call(request).await.map_err(|error| status_of(&error))
    }

    /// Returns whether requests and responses pass without being changed or examined.
    pub(crate) fn is_transparent(&self) -> bool {
        self.namespace.is_empty() && self.newest_revision.is_none()
    }

    /// Reads a range inside the namespace.
    pub(crate) async fn range(
        &self,
        client: &Client,
        mut request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, client::Error> {
        self.refuse_empty(&request.key)?;
        self.namespace.prefix_range(&mut request);
        let mut response = self.in_order(client, request, |response| response.header.as_ref()).await?;
        self.namespace.strip_kvs(&mut response.kvs);
        Ok(response)
    }

    /// Writes a key inside the namespace.
    pub(crate) async fn put(
        &self,
        client: &Client,
        mut request: pb::PutRequest,
    ) -> Result<pb::PutResponse, client::Error> {
        self.refuse_empty(&request.key)?;
        self.namespace.prefix_put(&mut request);
        let mut response = client.call(request).await?;
        self.record_revision(response.header.as_ref());
        self.namespace.strip_kvs(response.prev_kv.as_mut_slice());
        Ok(response)
    }

    /// Deletes a range inside the namespace.
    pub(crate) async fn delete_range(
        &self,
        client: &Client,
        mut request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, client::Error> {
        self.refuse_empty(&request.key)?;
        self.namespace.prefix_delete(&mut request);
        let mut response = client.call(request).await?;
        self.record_revision(response.header.as_ref());
        self.namespace.strip_kvs(&mut response.prev_kvs);
        Ok(response)
    }

    /// Runs a transaction inside the namespace.
    pub(crate) async fn txn(
        &self,
        client: &Client,
        mut request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, client::Error> {
        self.namespace.prefix_txn(&mut request);
        let mut response = if only_reads(&request) {
            self.in_order(client, request, |response| response.header.as_ref()).await?
        } else {
            let response = client.call(request).await?;
            self.record_revision(response.header.as_ref());
            response
        };
        self.namespace.strip_txn(&mut response);
        Ok(response)
    }

    /// Records the revision of a response that is returned to a client.
    pub(crate) fn record_revision(&self, header: Option<&pb::ResponseHeader>) {
        if let (Some(newest), Some(header)) = (&self.newest_revision, header) {
            newest.fetch_max(header.revision, Ordering::Relaxed);
        }
    }

    /// Sends a read-only request, and retries while the response is older than one that a client has already seen.
    async fn in_order<R: Rpc>(
        &self,
        client: &Client,
        request: R,
        header: HeaderOf<R>,
    ) -> Result<R::Response, client::Error> {
        let Some(newest) = &self.newest_revision else { return client.call(request).await };
        let seen_before = newest.load(Ordering::Relaxed);
        for _ in 0..=ORDERING_ROUNDS * client.endpoints().len() {
            let response = client.call(request.clone()).await?;
            if header(&response).map_or(0, |header| header.revision) >= seen_before {
                self.record_revision(header(&response));
                return Ok(response);
            }
        }
        let message =
            "etcdclient: no cluster members have a revision higher than the previously received revision";
        Err(client::Error::Rpc { code: client::Code::Unknown, message: message.to_owned() })
    }

    /// Rejects an empty key if a namespace is set. The cluster cannot detect the empty key, because the proxy adds the
    /// namespace prefix before forwarding it.
    pub(crate) fn refuse_empty(&self, key: &Bytes) -> Result<(), client::Error> {
        if !key.is_empty() || self.namespace.is_empty() {
            return Ok(());
        }
        let message = "etcdserver: key is not provided".to_owned();
        Err(client::Error::Rpc { code: client::Code::InvalidArgument, message })
    }
}

fn on_behalf_of(client: &Client, context: &CallContext) -> Client {
    let client = client.with_deadline(context.deadline);
    match context.token() {
        Some(token) => client.with_token(token),
        None => client,
    }
}

/// Returns whether both branches of a transaction are read-only.
fn only_reads(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
        Some(Request::RequestTxn(txn)) => only_reads(txn),
        Some(Request::RequestRange(_)) | None => true,
    })
}

/// Returns whether the cluster definitely rejected a request, which means that nothing changed and a retry would not
/// help.
pub(crate) fn is_refusal(error: &client::Error) -> bool {
    use client::Code;
    matches!(
        error.code(),
        Some(
            Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument | Code::FailedPrecondition
        )
    )
}

/// Converts a client error into the status for the caller, keeping the cluster's code and message if there are any.
pub(crate) fn status_of(error: &client::Error) -> Status {
    match error {
        client::Error::Rpc { code, message } => {
            let code = Code::ALL.get(*code as usize).copied().unwrap_or(Code::Unknown);
            Status::new(code, message.clone())
        }
        client::Error::DeadlineExceeded => Status::deadline_exceeded(),
        client::Error::Canceled => Status::canceled(),
        other => Status::new(Code::Unknown, other.to_string()),
    }
}

/// Converts the error of a failed stream into the status for the caller.
pub(crate) fn broken(status: impl Into<client::Error>) -> Status {
    status_of(&status.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::fake::Fake;

    /// Regression test: a read returned an older revision than a transaction before it.
    #[tokio::test]
    async fn no_answer_shows_an_older_revision_than_one_before() {
        let cluster = Fake::start();
        let upstream = Upstream::new(vec![cluster.client().await], "", true);
        let range = async || {
            let request = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
            let answer = upstream.range(upstream.client(), request).await.unwrap();
            answer.header.unwrap().revision
        };
        cluster.revisions([5, 4, 5]);
        assert_eq!((range().await, range().await), (5, 5));
        // A read-only transaction raises the minimum revision.
        cluster.revisions([3, 9, 8, 9]);
        let answer = upstream.txn(upstream.client(), pb::TxnRequest::default()).await.unwrap();
        assert_eq!((answer.header.unwrap().revision, range().await), (9, 9));
        // A write raises it too.
        cluster.revisions([9, 12]);
        upstream.record_revision(Some(&pb::ResponseHeader { revision: 12, ..Default::default() }));
        assert_eq!(range().await, 12);
        cluster.revisions([11]);
        let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
        let error = upstream.range(upstream.client(), request).await.unwrap_err().to_string();
        assert!(error.contains("no cluster members have a revision higher"), "{error}");
    }
}
