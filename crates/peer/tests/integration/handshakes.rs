//! TLS handshakes must not hold up Raft messages.

use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::raftpb::MessageType;

use crate::common::security::Tls;
use crate::common::{Setting, eventually, introduce, message, node, wait_for_streams};

#[test]
fn messages_arrive_while_a_handshake_blocks_its_thread() {
    let setting = || Setting {
        security: Some(Tls::new()),
        read_timeout: Duration::from_secs(3600),
        ..Setting::default()
    };

    for is_incoming in [true, false] {
        let tls = Tls::new();
        let busy = node(1, Setting { security: Some(tls.clone()), ..setting() });
        let leader = node(2, setting());
        let newcomer = node(3, setting());
        introduce(&busy, &leader);
        wait_for_streams(&busy, &leader);

        let _closed = tls.gate.lock();
        if is_incoming {
            newcomer.transport.add_peer(busy.id, &[&busy.url]).unwrap();
        } else {
            busy.transport.add_peer(newcomer.id, &[&newcomer.url]).unwrap();
        }
        eventually("a handshake blocks", || tls.blocked.load(Ordering::SeqCst) > 0);

        for kind in [MessageType::MsgHeartbeat, MessageType::MsgApp] {
            leader.transport.send(vec![message(kind, &leader, &busy, 1)]);
            assert_eq!(busy.member.next().r#type(), kind);
        }
    }
}
