//! Adds a prefix to every key in requests and strips it from every key in responses.
//!
//! The open range end `\0` becomes the end of the prefix, so no range extends beyond the namespace. The namespace does
//! not apply to the Lock, Election, Cluster and Auth services. `etcd grpc-proxy --namespace` uses this module too.
//!
//! **Source**: etcd `client/v3/namespace`.

use std::any::Any;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::{Event, KeyValue};

/// A key prefix. The empty prefix leaves keys unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Namespace(Bytes);

impl Namespace {
    pub fn new(prefix: impl AsRef<[u8]>) -> Self {
        Self(Bytes::copy_from_slice(prefix.as_ref()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the prefix to the keys of any unary request. A missing key stays missing, so that the server refuses it.
    pub(crate) fn prefix_request(&self, request: &mut dyn Any) {
        if let Some(range) = request.downcast_mut::<pb::RangeRequest>().filter(|range| !range.key.is_empty())
        {
            self.prefix_range(range);
        } else if let Some(put) = request.downcast_mut::<pb::PutRequest>().filter(|put| !put.key.is_empty()) {
            self.prefix_put(put);
        } else if let Some(delete) =
            request.downcast_mut::<pb::DeleteRangeRequest>().filter(|delete| !delete.key.is_empty())
        {
            self.prefix_delete(delete);
        } else if let Some(txn) = request.downcast_mut() {
            self.prefix_txn(txn);
        }
    }

    /// Strips the prefix from the keys of any unary response.
    pub(crate) fn strip_response(&self, response: &mut dyn Any) {
        if self.is_empty() {
            return;
        }

        if let Some(range) = response.downcast_mut::<pb::RangeResponse>() {
            self.strip_kvs(&mut range.kvs);
        } else if let Some(put) = response.downcast_mut::<pb::PutResponse>() {
            self.strip_kvs(put.prev_kv.as_mut_slice());
        } else if let Some(delete) = response.downcast_mut::<pb::DeleteRangeResponse>() {
            self.strip_kvs(&mut delete.prev_kvs);
        } else if let Some(lease) = response.downcast_mut::<pb::LeaseTimeToLiveResponse>() {
            self.strip_lease_keys(&mut lease.keys);
        } else if let Some(txn) = response.downcast_mut() {
            self.strip_txn(txn);
        }
    }

    /// Adds the prefix to a key or range.
    pub fn add_prefix(&self, key: &mut Bytes, range_end: &mut Bytes) {
        if self.is_empty() {
            return;
        }
        self.prefix_key(key);
        if &range_end[..] == b"\0" {
            *range_end = crate::prefix_end(&self.0);
        } else if !range_end.is_empty() {
            self.prefix_key(range_end);
        }
    }

    fn prefix_key(&self, key: &mut Bytes) {
        *key = [&self.0[..], &key[..]].concat().into();
    }

    pub fn prefix_range(&self, request: &mut pb::RangeRequest) {
        self.add_prefix(&mut request.key, &mut request.range_end);
    }

    pub fn prefix_put(&self, request: &mut pb::PutRequest) {
        self.add_prefix(&mut request.key, &mut Bytes::new());
    }

    pub fn prefix_delete(&self, request: &mut pb::DeleteRangeRequest) {
        self.add_prefix(&mut request.key, &mut request.range_end);
    }

    pub fn prefix_txn(&self, request: &mut pb::TxnRequest) {
        if self.is_empty() {
            return;
        }
        for compare in &mut request.compare {
            self.add_prefix(&mut compare.key, &mut compare.range_end);
        }
        for operation in request.success.iter_mut().chain(&mut request.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => self.prefix_range(range),
                Some(Request::RequestPut(put)) => self.prefix_put(put),
                Some(Request::RequestDeleteRange(delete)) => self.prefix_delete(delete),
                Some(Request::RequestTxn(txn)) => self.prefix_txn(txn),
                None => {}
            }
        }
    }

    /// Strips the prefix from a key. A key without the prefix is left unchanged.
    fn strip_prefix(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    pub fn strip_kvs(&self, kvs: &mut [KeyValue]) {
        kvs.iter_mut().for_each(|kv| self.strip_prefix(&mut kv.key));
    }

    pub fn strip_txn(&self, response: &mut pb::TxnResponse) {
        for operation in &mut response.responses {
            match &mut operation.response {
                Some(Response::ResponseRange(range)) => self.strip_kvs(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.strip_kvs(put.prev_kv.as_mut_slice()),
                Some(Response::ResponseDeleteRange(delete)) => self.strip_kvs(&mut delete.prev_kvs),
                Some(Response::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }

    pub fn strip_events(&self, events: &mut [Event]) {
        if self.is_empty() {
            return;
        }
        for event in events {
            self.strip_kvs(event.kv.as_mut_slice());
            self.strip_kvs(event.prev_kv.as_mut_slice());
        }
    }

    /// Removes the keys outside the namespace from a lease's key list, and strips the prefix from the rest.
    pub fn strip_lease_keys(&self, keys: &mut Vec<Bytes>) {
        keys.retain(|key| key.starts_with(&self.0));
        keys.iter_mut().for_each(|key| self.strip_prefix(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_inside() {
        let check = |prefix: &'static [u8], range: (&'static str, &'static str), inside: (&[u8], &[u8])| {
            let mut key = Bytes::from(range.0);
            let mut end = Bytes::from(range.1);
            Namespace(Bytes::from_static(prefix)).add_prefix(&mut key, &mut end);
            assert_eq!((&key[..], &end[..]), inside, "{range:?}");
        };
        check(b"pfx/", ("a", ""), (b"pfx/a", b""));
        check(b"pfx/", ("abc", "def"), (b"pfx/abc", b"pfx/def"));
        check(b"pfx/", ("abc", "\0"), (b"pfx/abc", b"pfx0"));
        check(b"pfx/", ("\0", "\0"), (b"pfx/\0", b"pfx0"));
        check(b"\xff\xff", ("abc", "\0"), (b"\xff\xffabc", b"\0"));
        check(b"a\xff", ("", "\0"), (b"a\xff", b"b"));
        check(b"", ("abc", "\0"), (b"abc", b"\0"));
    }

    #[test]
    fn every_part_of_a_transaction_is_moved() {
        let namespace = Namespace::new("n/");
        let operation = |request| pb::RequestOp { request: Some(request) };
        let put = pb::PutRequest { key: "p".into(), ..Default::default() };
        let delete = pb::DeleteRangeRequest { key: "d".into(), range_end: "\0".into(), ..Default::default() };
        let inner = pb::TxnRequest {
            compare: vec![pb::Compare { key: "c".into(), range_end: "e".into(), ..Default::default() }],
            failure: vec![operation(Request::RequestPut(put))],
            ..Default::default()
        };
        let mut txn = pb::TxnRequest {
            success: vec![
                operation(Request::RequestTxn(inner)),
                operation(Request::RequestDeleteRange(delete)),
            ],
            ..Default::default()
        };
        namespace.prefix_txn(&mut txn);
        let text = format!("{txn:?}");
        for moved in [r#"b"n/p""#, r#"b"n/c""#, r#"b"n/e""#, r#"b"n/d""#, r#"b"n0""#] {
            assert!(text.contains(moved), "{moved} in {text}");
        }
    }

    #[test]
    fn answers_lose_the_prefix_and_leases_the_keys_of_others() {
        let namespace = Namespace::new("n/");
        let kv = |key: &'static str| KeyValue { key: key.into(), ..Default::default() };
        let put = pb::PutResponse { prev_kv: Some(kv("n/p")), ..Default::default() };
        let inner = pb::TxnResponse {
            responses: vec![pb::ResponseOp { response: Some(Response::ResponsePut(put)) }],
            ..Default::default()
        };
        let mut txn = pb::TxnResponse {
            responses: vec![pb::ResponseOp { response: Some(Response::ResponseTxn(inner)) }],
            ..Default::default()
        };
        namespace.strip_txn(&mut txn);
        assert!(format!("{txn:?}").contains(r#"key: b"p""#), "{txn:?}");
        let mut keys = vec![Bytes::from("n/a"), Bytes::from("x"), Bytes::from("other/a")];
        namespace.strip_lease_keys(&mut keys);
        assert_eq!(keys, ["a"]);
    }
}
