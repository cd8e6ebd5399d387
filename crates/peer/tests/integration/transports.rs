//! Tests of two transports on loopback, in normal operation and under failures.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use peer::net::Security;
use proto::raftpb::{Message, MessageType};
use types::{ClusterId, MemberId};

use crate::common::security::Tls;
use crate::common::{
    CLUSTER, Setting, eventually, introduce, message, node, streams_established, wait_for_streams,
};

fn short_read_timeout() -> Setting {
    Setting { read_timeout: Duration::from_secs(2), ..Setting::default() }
}

#[test]
fn messages_arrive_in_order_on_both_streams() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    for (from, to) in [(&one, &two), (&two, &one)] {
        let appends: Vec<_> = (1..=2000).map(|n| message(MessageType::MsgApp, from, to, n)).collect();
        for batch in appends.chunks(37) {
            from.transport.send(batch.to_vec());
        }
        for expected in appends {
            assert_eq!(to.member.next().entries, expected.entries);
        }
        let beats: Vec<_> = (1..=100).map(|n| message(MessageType::MsgHeartbeat, from, to, n)).collect();
        from.transport.send(beats.clone());
        for expected in beats {
            assert_eq!(to.member.next(), expected);
        }
    }
    assert_eq!(one.transport.active_peers(), 1);
    assert!(one.transport.active_since(two.id).is_some());
    assert_eq!(one.transport.link(two.id), membership::Link::Recent);
    assert_eq!(one.transport.link(MemberId(9)), membership::Link::Down);
    assert_eq!(one.member.unreachable.load(Ordering::SeqCst), 0);
    let metrics = one.transport.metrics().peer(two.id);
    assert!(metrics.sent_bytes.get() > 40_000 && metrics.received_bytes.get() > 40_000);
    assert_eq!((metrics.active.get(), metrics.sent_failures.get()), (1, 0));
}

#[test]
fn a_backlogged_member_receives_heartbeats_but_no_entries() {
    let setting = || Setting { read_timeout: Duration::from_secs(3600), ..Setting::default() };
    let (one, two) = (node(1, setting()), node(2, setting()));
    two.member.is_backlogged.store(true, Ordering::SeqCst);
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    one.transport.send(vec![message(MessageType::MsgApp, &one, &two, 1)]);
    for number in 1..=20 {
        one.transport.send(vec![message(MessageType::MsgHeartbeat, &one, &two, number)]);
        assert_eq!(two.member.next().r#type(), MessageType::MsgHeartbeat);
    }
    two.member.is_backlogged.store(false, Ordering::SeqCst);
    assert_eq!(two.member.next().r#type(), MessageType::MsgApp);
}

#[test]
fn a_peer_is_reported_down_only_when_it_also_refuses_connections() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    // This closes all streams, but the listener stays open.
    two.transport.remove_peer(one.id);
    eventually("the peer is inactive", || one.transport.active_peers() == 0);
    introduce(&one, &two);
    eventually("the streams are back", || streams_established(&one) >= 4 && streams_established(&two) >= 4);
    assert_eq!(*one.member.down.lock(), []);
    two.transport.stop();
    eventually("the peer is reported down", || *one.member.down.lock() == [two.id]);
}

#[test]
fn large_entries_pass_whole() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    let mut sent = Vec::new();
    for number in 1..=30 {
        let mut append = message(MessageType::MsgApp, &one, &two, number);
        append.entries[0].data = Some(vec![number as u8; (number as usize) << 15].into());
        sent.push(append);
    }
    one.transport.send(sent.clone());
    for expected in sent {
        assert_eq!(two.member.next().entries, expected.entries);
    }
}

#[test]
fn unix_sockets_work_as_well() {
    let dir = tempfile::tempdir().unwrap();
    let (one, two) = (crate::common::unix_node(1, dir.path()), crate::common::unix_node(2, dir.path()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    one.transport.send(vec![message(MessageType::MsgApp, &one, &two, 1)]);
    assert_eq!(two.member.next().commit(), 1);
}

#[test]
fn the_number_of_remotes_is_limited() {
    let one = node(1, Setting::default());
    let (two, strangers) = (node(2, Setting::default()), 200);
    for id in 100..100 + strangers {
        one.transport.add_remote(MemberId(id), &[&two.url]).unwrap();
    }
    let added =
        || one.member.lines.lock().iter().filter(|line| line.contains("added new remote peer")).count();
    assert_eq!(added(), 64);
    assert!(one.transport.add_remote(MemberId(1), &["junk"]).is_ok(), "itself");
    assert!(one.transport.add_peer(MemberId(2), &["junk"]).is_err());
    // The limit on remotes does not apply to members of the cluster.
    introduce(&one, &two);
    wait_for_streams(&one, &two);
}

#[test]
fn a_silent_stream_is_kept_by_heartbeats() {
    let (one, two) = (node(1, short_read_timeout()), node(2, short_read_timeout()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    let quiet_since = one.transport.active_since(two.id);
    let received = two.transport.metrics().peer(one.id);
    let before = received.received_bytes.get();
    // Five heartbeats take longer than the read timeout. A heartbeat is one byte on the msgapp stream and a whole
    // message on the message stream.
    eventually("heartbeats arrive", || received.received_bytes.get() > before + 5 * 12);
    assert!(two.transport.metrics().peer(MemberId(0)).received_bytes.get() > 0);
    assert_eq!(one.transport.active_since(two.id), quiet_since);
    assert!(!two.member.logged("lost TCP streaming connection"));
}

#[test]
fn a_restarted_peer_is_found_again() {
    let one = node(1, Setting::default());
    // No other test uses this address, so the port stays free during the restart.
    let own = "127.0.0.107:0".parse().unwrap();
    let two = node(2, Setting { listen: Some(own), ..Setting::default() });
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    let address = two.address;
    drop(two);
    eventually("the peer becomes inactive", || one.transport.active_since(MemberId(2)).is_none());
    let lost = &one.transport.metrics().peer(MemberId(2)).disconnected;
    eventually("the disconnect is logged and counted", || {
        one.member.logged("peer became inactive") && lost.get() > 0
    });

    // Messages sent while the peer is down are lost, and Raft is notified.
    let lost = message(MessageType::MsgHeartbeat, &one, &one, 1);
    one.transport.send(vec![Message { to: Some(2), ..lost }]);
    eventually("the loss is reported", || one.member.unreachable.load(Ordering::SeqCst) > 0);

    let begun = streams_established(&one);
    let two = node(2, Setting { listen: Some(address), ..Setting::default() });
    two.transport.add_peer(one.id, &[&one.url]).unwrap();
    eventually("new streams are established", || {
        streams_established(&one) >= begun + 2 && streams_established(&two) >= 2
    });
    one.transport.send(vec![message(MessageType::MsgApp, &one, &two, 5)]);
    assert_eq!(two.member.next().entries[0].index(), 5);
}

#[test]
fn without_streams_messages_are_posted() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    // The second node does not know the first, so it requests no streams from it.
    one.transport.add_peer(two.id, &[&two.url]).unwrap();
    one.transport.send(vec![message(MessageType::MsgVote, &one, &two, 3)]);
    let vote = two.member.next();
    assert_eq!((vote.r#type(), vote.term()), (MessageType::MsgVote, 2));
    // The second node can still reply, using the URLs from the request headers.
    two.transport.send(vec![message(MessageType::MsgVoteResp, &two, &one, 3)]);
    assert_eq!(one.member.next().r#type(), MessageType::MsgVoteResp);
    assert_eq!(streams_established(&one), 0);
    // Messages also reach members that were added as remotes.
    let three = node(3, Setting::default());
    three.transport.add_remote(one.id, &[&one.url]).unwrap();
    three.transport.send(vec![message(MessageType::MsgAppResp, &three, &one, 9)]);
    assert_eq!(one.member.next().commit(), 9);
    three.transport.send(vec![message(MessageType::MsgSnap, &three, &one, 9)]);
    assert_eq!(three.member.snapshots_sent.lock()[..], [false]);
}

/// Regression test: a write forwarded by a follower was applied twice, because the message was resent after the
/// connection broke before the response. The test also covers a truncated response and an error from a load balancer
/// between the members.
#[test]
fn a_message_that_may_have_arrived_is_not_resent() {
    const MESSAGES: u64 = 24;
    const ANSWER: &str = "HTTP/1.1 204 No Content\r\nX-Etcd-Cluster-ID: c1\r\n\r\n";
    const LOST: [&str; 3] =
        ["", "HTTP/1.1 204 No Con", "HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n"];
    let one = node(1, Setting::default());
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (posts, posted) = crossbeam_channel::unbounded();
    let losses = Arc::new(AtomicUsize::new(0));
    // A fake peer without streams. The second POST on each connection fails.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (mut stream, posts, losses) = (stream.unwrap(), posts.clone(), losses.clone());
            std::thread::spawn(move || {
                for is_lost in [false, true] {
                    let head = read_head(&mut stream);
                    if !head.starts_with("POST /raft ") {
                        return;
                    }
                    let mut body = vec![0; length_of(&head)];
                    stream.read_exact(&mut body).unwrap();
                    let message: Message = prost::Message::decode(&body[..]).unwrap();
                    // The receiver is gone once the test has finished.
                    let _ = posts.send((message.commit(), is_lost));
                    let answer = match is_lost {
                        true => LOST[losses.fetch_add(1, Ordering::SeqCst) % LOST.len()],
                        false => ANSWER,
                    };
                    stream.write_all(answer.as_bytes()).unwrap();
                }
            });
        }
    });
    one.transport.add_peer(MemberId(2), &[&url]).unwrap();
    let mut lost = 0;
    for number in 1..=MESSAGES {
        let kind = if number % 2 == 0 { MessageType::MsgProp } else { MessageType::MsgAppResp };
        let sent = Message { to: Some(2), ..message(kind, &one, &one, number) };
        one.transport.send(vec![sent]);
        let (came, is_lost) = posted.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_eq!(came, number, "the previous message was sent twice");
        lost += u64::from(is_lost);
        eventually("the failure is seen", || one.member.unreachable.load(Ordering::SeqCst) >= lost);
    }
    assert!(lost >= LOST.len() as u64, "only {lost} answers were lost");
}

#[test]
fn an_expired_message_is_not_sent() {
    for has_streams in [true, false] {
        let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
        one.transport.add_peer(two.id, &[&two.url]).unwrap();
        if has_streams {
            two.transport.add_peer(one.id, &[&one.url]).unwrap();
            wait_for_streams(&one, &two);
        }
        let (now, later) = (std::time::Instant::now(), Duration::from_secs(60));
        one.transport.send_until(vec![message(MessageType::MsgProp, &one, &two, 1)], now);
        one.transport.send_until(vec![message(MessageType::MsgProp, &one, &two, 2)], now + later);
        assert_eq!(two.member.next().commit(), 2, "streams: {has_streams}");
    }
}

/// Regression test: a member that had been paused read stale proposals from its sockets, after their clients had been
/// told that they failed.
#[test]
fn a_paused_member_discards_stale_messages() {
    let (one, two) = (node(1, short_read_timeout()), node(2, short_read_timeout()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    *two.member.pause_next_step.lock() = Duration::from_secs(4);
    one.transport.send(vec![message(MessageType::MsgHeartbeat, &one, &two, 1)]);
    eventually("the peer thread is blocked", || {
        two.member.pause_next_step.try_lock().is_none_or(|left| left.is_zero())
    });
    one.transport.send(vec![message(MessageType::MsgProp, &one, &two, 2)]);
    assert_eq!(two.member.next().commit(), 1);
    eventually("the stream is closed", || two.member.logged("no data received for"));
    wait_for_streams(&one, &two);
    eventually("a new message arrives", || {
        one.transport.send(vec![message(MessageType::MsgHeartbeat, &one, &two, 3)]);
        two.member.received.try_recv().is_ok_and(|message| {
            assert_eq!(message.commit(), 3);
            true
        })
    });
}

/// Regression test: a learner acknowledged the entries that added the leader to its member list, and the
/// acknowledgement was lost when the remote became a peer. Until the next heartbeat the learner appeared to have no
/// entries, and could not be promoted although it was ready.
#[test]
fn queued_messages_survive_when_a_remote_becomes_a_peer() {
    const ANSWERS: u64 = 20;
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    two.transport.add_remote(one.id, &[&one.url]).unwrap();
    two.transport.send((1..=ANSWERS).map(|n| message(MessageType::MsgAppResp, &two, &one, n)).collect());
    two.transport.add_peer(one.id, &[&one.url]).unwrap();
    // The messages travel on several connections and can arrive in any order.
    let mut came: Vec<_> = (0..ANSWERS).map(|_| one.member.next().commit()).collect();
    came.sort_unstable();
    assert!(came.into_iter().eq(1..=ANSWERS));
}

/// Regression test: a joining member served requests before it had added the existing members as remotes. A member
/// whose peer URLs had been updated since it started sent its old URLs, and these were kept, so the leader never
/// received a reply.
#[test]
fn urls_from_the_cluster_override_urls_from_request_headers() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    let stale = "X-Server-From: 2\r\nX-PeerURLs: http://127.0.0.1:1\r\n";
    let request = stream_request("/raft/stream/msgapp/2", "1").replace("X-Server-From: 2\r\n", stale);
    assert!(talk(&one, request.as_bytes()).0.starts_with("HTTP/1.1 404 "));
    assert!(one.member.logged("added new remote peer"));
    one.transport.add_remote(two.id, &[&two.url]).unwrap();
    // Later request headers do not replace the URLs from the cluster.
    assert!(talk(&one, request.as_bytes()).0.starts_with("HTTP/1.1 404 "));
    one.transport.send(vec![message(MessageType::MsgAppResp, &one, &two, 9)]);
    assert_eq!(two.member.next().commit(), 9);
}

#[test]
fn a_removed_member_is_told_to_stop() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    one.member.removed.lock().insert(two.id);
    one.transport.remove_peer(two.id);
    eventually("the removed member is told to stop", || two.member.told_to_stop.load(Ordering::SeqCst));
    assert!(one.member.logged("rejected stream from remote peer because it was removed"));
    // Messages from the removed member are rejected, and it gets no replies.
    two.transport.send(vec![message(MessageType::MsgVote, &two, &one, 1)]);
    eventually("the message is refused", || one.member.logged("from removed member"));
    assert!(one.member.received.try_recv().is_err());
    assert_eq!(one.transport.active_since(two.id), None);
    assert_eq!(one.transport.metrics().peer(two.id).active.get(), 0);
    one.transport.remove_peer(two.id);
    assert!(one.member.logged("skipped removing already removed peer"));
}

#[test]
fn clusters_do_not_mix() {
    let other = Setting { cluster: ClusterId(0xc2), ..Setting::default() };
    let (one, two) = (node(1, Setting::default()), node(2, other));
    introduce(&one, &two);
    eventually("the mismatch is seen", || {
        one.member.logged("request sent was ignored by remote peer due to cluster ID mismatch")
            && one.member.logged("request cluster ID mismatch")
    });
    one.transport.send(vec![message(MessageType::MsgVote, &one, &two, 1)]);
    eventually("the post is refused", || one.member.unreachable.load(Ordering::SeqCst) > 0);
    assert!(one.member.logged("request sent was ignored due to cluster ID mismatch"));
    assert!(two.member.received.try_recv().is_err());
    assert_eq!(one.transport.active_peers() + two.transport.active_peers(), 0);
    assert!(!one.member.told_to_stop.load(Ordering::SeqCst));
}

#[test]
fn a_full_raft_thread_loses_messages_and_nothing_else() {
    let (one, two) =
        (node(1, Setting::default()), node(2, Setting { capacity: Some(10), ..Setting::default() }));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    one.transport.send((1..=1000).map(|n| message(MessageType::MsgApp, &one, &two, n)).collect());
    let failures = &two.transport.metrics().peer(one.id).received_failures;
    eventually("messages are dropped", || failures.get() == 990);
    assert!(two.member.logged("receiving buffer is full (overloaded network)"));
    for number in 1..=10 {
        assert_eq!(two.member.next().commit(), number);
    }
    one.transport.send(vec![message(MessageType::MsgApp, &one, &two, 1001)]);
    assert_eq!(two.member.next().commit(), 1001);
}

#[test]
fn an_unread_stream_is_closed_and_its_queue_is_bounded() {
    let one = node(1, short_read_timeout());
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    one.transport.add_peer(MemberId(2), &[&url]).unwrap();
    // A fake peer that requests a stream and never reads it.
    let mut stuck = TcpStream::connect(one.address).unwrap();
    stuck.write_all(stream_request("/raft/stream/msgapp/2", "1").as_bytes()).unwrap();
    eventually("the stream is established", || streams_established(&one) == 1);
    let mut append = message(MessageType::MsgApp, &one, &one, 1);
    append.to = Some(2);
    append.entries[0].data = Some(vec![0; 64 << 10].into());
    let sent_failures = || one.transport.metrics().peer(MemberId(2)).sent_failures.get();
    one.transport.send(vec![append; 6000]);
    assert!(
        one.member.unreachable.load(Ordering::SeqCst) > 0,
        "a queue overflow should be reported immediately"
    );
    assert!(one.member.logged("dropped internal Raft message since sending buffer is full"));
    let at_once = sent_failures();
    assert!((1..=6000 - 4096).contains(&at_once), "{at_once}");
    eventually("the stream is closed", || one.member.logged("lost TCP streaming connection"));
    eventually("the queued messages are counted as lost", || sent_failures() > at_once);
}

#[test]
fn a_sender_never_waits_for_a_full_connection_and_its_messages_stay_in_order() {
    overfill_connection(None);
}

/// TLS has a buffer of its own, which can hold the end of a message that the sender counts as written.
#[test]
fn messages_stay_in_order_on_a_full_tls_connection() {
    overfill_connection(Some(Tls::new()));
}

fn overfill_connection(security: Option<Arc<dyn Security>>) {
    let setting = || Setting {
        read_timeout: Duration::from_secs(3600),
        security: security.clone(),
        ..Setting::default()
    };
    let (one, two) = (node(1, setting()), node(2, setting()));
    two.member.is_backlogged.store(true, Ordering::SeqCst);
    introduce(&one, &two);
    wait_for_streams(&one, &two);

    // Most are small enough for the sender to write. Together they exceed the socket's buffers.
    let append = |number: u64| {
        let mut append = message(MessageType::MsgApp, &one, &two, number);
        let len = if number.is_multiple_of(100) { 100_000 } else { 20_000 };
        append.entries[0].data = Some(vec![number as u8; len].into());
        append
    };
    (1..=2000).for_each(|number| one.transport.send(vec![append(number)]));

    two.member.is_backlogged.store(false, Ordering::SeqCst);
    for number in 1..=2000 {
        assert!(two.member.next().entries == append(number).entries, "message {number}");
    }
}

#[test]
fn a_stream_is_a_complete_response_in_the_http_version_of_its_request() {
    for (version, is_chunked) in [("HTTP/1.1", true), ("HTTP/1.0", false)] {
        let one = node(1, Setting::default());
        one.transport.add_peer(MemberId(2), &["http://127.0.0.1:1"]).unwrap();
        let mut stream = TcpStream::connect(one.address).unwrap();
        let request = stream_request("/raft/stream/message/2", "1").replace("HTTP/1.1", version);
        stream.write_all(request.as_bytes()).unwrap();

        let head = read_head(&mut stream);
        assert!(head.starts_with(&format!("{version} 200 OK\r\n")), "{head}");
        assert!(head.contains("X-Server-Version: 3.7.1\r\nX-Etcd-Cluster-Id: c1\r\n"), "{head}");
        assert_eq!(head.contains("Transfer-Encoding: chunked\r\n"), is_chunked, "{head}");

        one.transport.remove_peer(MemberId(2));
        let mut body = Vec::new();
        stream.read_to_end(&mut body).unwrap();
        assert_eq!(body.ends_with(b"0\r\n\r\n"), is_chunked, "{body:?}");
    }
}

#[test]
fn messages_of_paused_peers_are_dropped() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    one.transport.pause_peer(two.id, true);
    one.transport.send(vec![message(MessageType::MsgHeartbeat, &one, &two, 1)]);
    // Messages from a paused peer are dropped on arrival.
    let received = one.transport.metrics().peer(two.id);
    // Bytes are counted before they are handled, so only the arrival of a further message shows that one was dropped.
    const MARKER: u64 = 9;
    for commit in [2, MARKER] {
        let before = received.received_bytes.get();
        let mut padded = message(MessageType::MsgHeartbeat, &two, &one, commit);
        padded.context = Some(vec![0; 1000].into());
        two.transport.send(vec![padded]);
        eventually("the message arrives", || received.received_bytes.get() > before + 1000);
    }

    one.transport.pause_peer(two.id, false);
    one.transport.send(vec![message(MessageType::MsgHeartbeat, &one, &two, 3)]);
    assert_eq!(two.member.next().commit(), 3);
    two.transport.send(vec![message(MessageType::MsgHeartbeat, &two, &one, 4)]);
    let mut commits = std::iter::repeat_with(|| one.member.next().commit());
    assert_eq!(commits.find(|commit| *commit != MARKER), Some(4));
}

#[test]
fn urls_can_change() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    let unreachable = "http://127.0.0.1:1";
    one.transport.add_peer(two.id, &[unreachable]).unwrap();
    two.transport.add_peer(one.id, &[&one.url]).unwrap();
    eventually("one direction is established", || streams_established(&one) == 2);
    assert_eq!(streams_established(&two), 0);
    one.transport.update_peer(two.id, &[unreachable, two.url.as_str()]).unwrap();
    eventually("the other direction is established", || streams_established(&two) == 2);
    assert!(one.transport.update_peer(two.id, &["ftp://x:1"]).is_err());
}

#[test]
fn messages_that_peers_must_not_send_are_refused() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    let mut wrong = message(MessageType::MsgHeartbeat, &one, &two, 1);
    wrong.to = Some(3);
    // Send member 2 a message addressed to member 3. A transport never does that, so post it directly.
    let body = prost::Message::encode_to_vec(&wrong);
    assert_eq!(post(&two, "/raft", &body), (500, "error processing raft message\n".to_owned()));
    let snapshot = prost::Message::encode_to_vec(&message(MessageType::MsgSnap, &one, &two, 1));
    assert_eq!(post(&two, "/raft", &snapshot).0, 500, "a snapshot without its database");
    assert_eq!(post(&two, "/raft", b"\xff").1, "error unmarshalling raft message\n");
    let fine = prost::Message::encode_to_vec(&message(MessageType::MsgVote, &one, &two, 1));
    assert_eq!(post(&two, "/raft", &fine), (204, String::new()));
    assert_eq!(two.member.next().r#type(), MessageType::MsgVote);
    assert!(two.member.received.try_recv().is_err());
}

#[test]
fn streams_are_opened_to_members_only() {
    let one = node(1, Setting::default());
    one.transport.add_peer(MemberId(2), &["http://127.0.0.1:1"]).unwrap();
    let ask = |request: String| talk(&one, request.as_bytes());
    let get = |path: &str, to: &str| ask(stream_request(path, to));
    let (head, body) = get("/raft/stream/msgapp/5", "1");
    assert!(head.starts_with("HTTP/1.1 404 "), "{head}");
    assert!(
        head.contains("X-Server-Version: 3.7.1\r\n") && head.contains("X-Etcd-Cluster-Id: c1\r\n"),
        "{head}"
    );
    assert_eq!(body, "error sender not found\n");
    assert_eq!(get("/raft/stream/msgappv2/2", "1").1, "invalid path\n");
    assert_eq!(get("/raft/stream/message/zz", "1").1, "invalid from\n");
    let (head, body) = get("/raft/stream/message/2", "7");
    assert!(head.starts_with("HTTP/1.1 412 "), "{head}");
    assert_eq!(body, "to field mismatch\n");
    let old = stream_request("/raft/stream/message/2", "1").replace("3.7.1", "2.3.0");
    assert_eq!(ask(old).1, "incompatible version\n");
    let wrong = stream_request("/raft/stream/message/2", "1").replace(": c1", ": c2");
    assert_eq!(ask(wrong).1, "cluster ID mismatch\n");
    let post = stream_request("/raft/stream/message/2", "1").replace("GET", "POST");
    assert!(ask(post).0.starts_with("HTTP/1.1 405 "));
}

#[test]
fn garbage_on_the_port_does_no_harm() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    let garbage: [&[u8]; 5] = [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"POST /raft HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999999999999\r\n\r\n",
        &[0xff; 4096],
    ];
    for bytes in garbage {
        let mut stream = TcpStream::connect(two.address).unwrap();
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
    }
    // After invalid data on a stream, the reader reconnects. The other direction keeps working.
    one.transport.send(vec![message(MessageType::MsgApp, &one, &two, 1)]);
    assert_eq!(two.member.next().commit(), 1);
}

#[test]
fn a_stream_of_garbage_is_given_up_and_dialed_again() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let one = node(1, Setting::default());
    one.transport.add_peer(MemberId(2), &[&url]).unwrap();
    let head = "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.1\r\nX-Etcd-Cluster-ID: c1\r\nTransfer-Encoding: chunked\r\n\r\n";
    let mut dials = 0;
    while dials < 4 {
        let (mut stream, _) = listener.accept().unwrap();
        let request = read_head(&mut stream);
        if request.starts_with("GET /raft/stream/") {
            dials += 1;
            // Send a length of 2^63 on one stream and an unknown frame type on the other.
            let _ = stream.write_all(format!("{head}9\r\n").as_bytes());
            let _ = stream.write_all(b"\x80\0\0\0\0\0\0\0\0\r\n");
        }
    }
    assert!(one.member.logged("error limit exceeded"));
    assert!(one.member.logged("failed to parse type 128"));
    assert_eq!(one.transport.metrics().peer(MemberId(2)).sent_failures.get(), 0);
}

#[test]
fn a_refused_stream_is_requested_on_the_same_connection_for_a_while() {
    for (status, reason) in
        [(404, "error sender not found"), (412, "cluster ID mismatch"), (412, "to field mismatch")]
    {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let one = node(1, Setting { read_timeout: Duration::from_secs(3600), ..Setting::default() });
        one.transport.add_peer(MemberId(2), &[format!("http://{}", listener.local_addr().unwrap())]).unwrap();
        let refusal = format!(
            "HTTP/1.1 {status} Refused\r\nX-Server-Version: 3.7.1\r\nContent-Length: {}\r\n\r\n{reason}",
            reason.len()
        );

        let (mut connection, _) = listener.accept().unwrap();
        let mut requests = 0;
        while requests < 10 && read_head(&mut connection).starts_with("GET /raft/stream/") {
            connection.write_all(refusal.as_bytes()).unwrap();
            requests += 1;
        }
        assert!((2..=5).contains(&requests), "{reason}: {requests} requests");
    }
}

#[test]
fn stopping_ends_everything() {
    let (one, two) = (node(1, Setting::default()), node(2, Setting::default()));
    introduce(&one, &two);
    wait_for_streams(&one, &two);
    one.transport.stop();
    one.transport.stop();
    one.transport.send(vec![message(MessageType::MsgApp, &one, &two, 1)]);
    one.transport.add_peer(MemberId(3), &["http://127.0.0.1:1"]).unwrap();
    assert_eq!(one.transport.active_peers(), 0);
    assert!(TcpStream::connect(one.address).is_err());
    eventually("the peer notices the shutdown", || two.transport.active_since(one.id).is_none());
}

fn stream_request(path: &str, to: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: x\r\nX-Server-From: 2\r\nX-Server-Version: 3.7.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {CLUSTER}\r\nX-Raft-To: {to}\r\n\r\n"
    )
}

fn post(node: &crate::common::Node, path: &str, body: &[u8]) -> (u16, String) {
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nX-Server-From: 1\r\nX-Server-Version: 3.5.0\r\nX-Min-Cluster-Version: 3.0.0\r\n\
         X-Etcd-Cluster-ID: {CLUSTER}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let (head, body) = talk(node, &[head.as_bytes(), body].concat());
    (head[9..12].parse().unwrap(), body)
}

/// Sends a raw request and reads one response that has a `Content-Length`.
fn talk(node: &crate::common::Node, request: &[u8]) -> (String, String) {
    let mut stream = TcpStream::connect(node.address).unwrap();
    stream.write_all(request).unwrap();
    let head = read_head(&mut stream);
    let mut body = vec![0; length_of(&head)];
    stream.read_exact(&mut body).unwrap();
    (head, String::from_utf8(body).unwrap())
}

fn length_of(head: &str) -> usize {
    let head = head.to_lowercase();
    let length = head.split("content-length: ").nth(1);
    length.map_or(0, |rest| rest.split("\r\n").next().unwrap().parse().unwrap())
}

fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap_or(0) == 1 {
        head.push(byte[0]);
    }
    String::from_utf8(head).unwrap()
}
