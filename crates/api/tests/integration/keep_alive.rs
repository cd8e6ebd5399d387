//! Tests a keep-alive stream on which many renewals arrive at once.

use prost::Message;
use proto::etcdserverpb as pb;
use tokio::sync::Barrier;

use crate::support::member::start;
use crate::support::{frame, request};

#[tokio::test]
async fn renewals_wait_together_and_are_answered_in_order() {
    for (count, together) in [(2, 2), (100, 100), (512, 256)] {
        let fixture = start();
        fixture.member.renewals.set(Barrier::new(together)).unwrap();

        let frames: Vec<_> = (0..count).map(|id| frame(&pb::LeaseKeepAliveRequest { id })).collect();
        let call = request("/etcdserverpb.Lease/LeaseKeepAlive");
        let answer = fixture.client().await.call(call, vec![frames.concat().into()]).await;

        let ids = answer
            .messages
            .iter()
            .map(|message| pb::LeaseKeepAliveResponse::decode(&message[..]).unwrap().id);
        assert!(answer.code() == 0 && ids.eq(0..count), "{answer:?}");
    }
}
