//! Conversions from requests to the operations of a transaction.

use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

impl From<RangeRequest> for Request {
    fn from(request: RangeRequest) -> Self {
        Self::RequestRange(request)
    }
}

impl From<PutRequest> for Request {
    fn from(request: PutRequest) -> Self {
        Self::RequestPut(request)
    }
}

impl From<DeleteRangeRequest> for Request {
    fn from(request: DeleteRangeRequest) -> Self {
        Self::RequestDeleteRange(request)
    }
}

impl From<TxnRequest> for Request {
    fn from(request: TxnRequest) -> Self {
        Self::RequestTxn(request)
    }
}
