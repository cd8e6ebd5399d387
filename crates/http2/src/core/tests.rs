//! Tests that feed bytes to the state machine: invalid frames, abusive peers, and flow control with random window
//! sizes.

use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use proptest::prelude::*;

use super::bdp::{BDP_PING, BDP_SAMPLE_BYTES, INITIAL_BDP_PINGS};
use super::frame::*;
use super::*;
use crate::hpack::Field;

const REQUEST: &[u8] = b"\x83\x86\x84"; // POST, http, /

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let header = FrameHeader { len: payload.len(), kind, flags, stream }.write();
    [&header[..], payload].concat()
}

fn request(stream: u32, flags: u8) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | flags, stream, REQUEST)
}

/// Returns a server that has completed the initial SETTINGS exchange with a client.
fn server() -> Core {
    server_with(Config::default())
}

fn server_with(config: Config) -> Core {
    let mut core = Core::server(config);
    core.receive(PREFACE);
    core.receive(&frame(SETTINGS, 0, 0, &[]));
    take(&mut core);
    core
}

/// Drains the output and returns its bytes.
fn take(core: &mut Core) -> Vec<u8> {
    let mut bytes = Vec::new();
    while core.output_len() > 0 {
        let mut slices = [std::io::IoSlice::new(&[]); 4];
        let count = core.output_slices(&mut slices, 999);
        let before = bytes.len();
        slices[..count].iter().for_each(|slice| bytes.extend_from_slice(slice));
        let written = bytes.len() - before;
        core.output_written(written);
    }
    bytes
}

/// Formats each frame as one line with its type and most important fields.
fn show(mut bytes: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some((head, rest)) = bytes.split_first_chunk() {
        let header = FrameHeader::read(head);
        let (payload, after) = rest.split_at(header.len);
        let number = |at: usize| {
            payload.get(at..at + 4).map_or(0, |word| u32::from_be_bytes(word.try_into().unwrap()))
        };
        lines.push(match header.kind {
            RST_STREAM => format!("RST {} {}", header.stream, Reason(number(0))),
            GOAWAY => format!("GOAWAY {} {}", number(0), Reason(number(4))),
            WINDOW_UPDATE => format!("WINDOW {} {}", header.stream, number(0)),
            PING => format!("PING {}", header.flags),
            SETTINGS => format!("SETTINGS {}", header.flags),
            HEADERS => format!("HEADERS {} {}", header.stream, header.flags),
            DATA => format!("DATA {} {} {}", header.stream, header.flags, header.len),
            other => format!("{other} {} {}", header.stream, header.flags),
        });
        bytes = after;
    }
    lines
}

#[track_caller]
fn check(core: &mut Core, input: &[u8], expected: &[&str]) {
    core.receive(input);
    assert_eq!(show(&take(core)), expected);
}

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

fn read_all(core: &mut Core, key: Key) -> (Vec<u8>, Option<Broken>, bool) {
    let mut all = Vec::new();
    loop {
        match core.poll_data(key, &cx()) {
            Poll::Ready(Some(Ok(data))) => all.extend_from_slice(&data),
            Poll::Ready(Some(Err(broken))) => return (all, Some(broken), false),
            Poll::Ready(None) => return (all, None, true),
            Poll::Pending => return (all, None, false),
        }
    }
}

fn respond(core: &mut Core, key: Key, body: &'static [u8]) {
    let head = Rc::new(Head::response(200));
    core.send_head(key, &head, false).unwrap();
    core.send_data(key, Bytes::from_static(body), true).unwrap();
    core.release(key);
    core.release(key);
}

#[test]
fn a_call_and_its_answer() {
    let mut core = server();
    core.receive(&[request(1, 0), frame(DATA, END_STREAM, 1, b"hello")].concat());
    let key = core.accept().unwrap();
    let head = core.head(key);
    assert_eq!((head.method(), head.path()), (&b"POST"[..], "/"));
    assert_eq!(read_all(&mut core, key), (b"hello".to_vec(), None, true));
    respond(&mut core, key, b"bye");
    assert_eq!(show(&take(&mut core)), ["HEADERS 1 4", "DATA 1 1 3"]);
    assert_eq!(core.stream_counts(), (0, 0));
}

#[test]
fn a_widened_window_admits_exactly_the_announced_bytes() {
    let mut core = server_with(Config { stream_window_bytes: 8, ..Config::default() });
    core.receive(&[frame(SETTINGS, ACK, 0, &[]), request(1, 0)].concat());
    let key = core.accept().unwrap();
    core.widen_window(key, 8);
    check(&mut core, &[], &[]);
    core.widen_window(key, 100);
    check(&mut core, &frame(DATA, 0, 1, &[0; 100]), &["WINDOW 1 92"]);
    core.receive(&frame(DATA, 0, 1, &[0]));
    core.widen_window(key, 100);
    check(&mut core, &[], &[&format!("RST 1 {}", Reason::FLOW_CONTROL_ERROR)]);
}

#[test]
fn discarding_data_still_reports_the_end_of_the_stream() {
    let mut core = Core::client(Config { stream_window_bytes: 8, ..Config::default() });
    core.receive(&[frame(SETTINGS, 0, 0, &[]), frame(SETTINGS, ACK, 0, &[])].concat());
    let head = Rc::new(Head::request("POST", "http", "a", "/"));
    let Poll::Ready(Ok(key)) = core.poll_open(&head, true, &cx()) else { panic!("not opened") };
    take(&mut core);
    core.receive(&[frame(HEADERS, END_HEADERS, 1, b"\x88"), frame(DATA, 0, 1, b"taken")].concat());
    core.stop_reading(key);
    // Discarded data replenishes the window, so the window is never exhausted.
    check(&mut core, &[], &["WINDOW 1 5"]);
    check(&mut core, &frame(DATA, 0, 1, b"ab"), &[]);
    check(&mut core, &frame(DATA, 0, 1, b"cdefgh"), &["WINDOW 1 8"]);
    let Poll::Ready(Ok(head)) = core.poll_head(key, &cx()) else { panic!("no head") };
    assert_eq!(head.status(), 200);
    assert_eq!(read_all(&mut core, key), (Vec::new(), None, false));
    core.receive(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0, 1, b'a', 1, b'b']));
    assert_eq!(read_all(&mut core, key), (Vec::new(), None, true));
    assert_eq!(core.take_trailers(key).unwrap().get("a"), Some(&b"b"[..]));
}

#[test]
fn wrong_frames_end_the_connection() {
    let open = request(1, 0);
    let cases: Vec<(Vec<u8>, &str)> = vec![
        (frame(DATA, 0, 0, b"x"), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(DATA, 0, 1, b"x"), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(HEADERS, END_HEADERS, 2, REQUEST), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(HEADERS, END_HEADERS, 0, REQUEST), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(HEADERS, END_HEADERS, 1, b"\xff\xff\xff\xff\xff"), "GOAWAY 0 COMPRESSION_ERROR"),
        (frame(HEADERS, END_HEADERS | PADDED, 1, b"\x09\x83"), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(CONTINUATION, END_HEADERS, 1, REQUEST), "GOAWAY 0 PROTOCOL_ERROR"),
        ([frame(HEADERS, 0, 1, REQUEST), frame(PING, 0, 0, &[0; 8])].concat(), "GOAWAY 0 PROTOCOL_ERROR"),
        ([frame(HEADERS, 0, 1, REQUEST), frame(0xff, 0, 1, b"")].concat(), "GOAWAY 0 PROTOCOL_ERROR"),
        ([request(5, 0), request(3, 0)].concat(), "GOAWAY 5 PROTOCOL_ERROR"),
        (frame(PING, 0, 0, b"short"), "GOAWAY 0 FRAME_SIZE_ERROR"),
        (frame(PING, 0, 1, &[0; 8]), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(SETTINGS, 0, 1, b""), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(SETTINGS, 0, 0, b"odd"), "GOAWAY 0 FRAME_SIZE_ERROR"),
        (frame(SETTINGS, ACK, 0, &[0; 6]), "GOAWAY 0 FRAME_SIZE_ERROR"),
        (frame(SETTINGS, 0, 0, b"\0\x02\0\0\0\x02"), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(SETTINGS, 0, 0, b"\0\x04\x80\0\0\0"), "GOAWAY 0 FLOW_CONTROL_ERROR"),
        (frame(SETTINGS, 0, 0, b"\0\x05\0\0\0\x01"), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(RST_STREAM, 0, 1, &[0; 4]), "GOAWAY 0 PROTOCOL_ERROR"),
        ([open.clone(), frame(RST_STREAM, 0, 1, b"")].concat(), "GOAWAY 1 FRAME_SIZE_ERROR"),
        (frame(WINDOW_UPDATE, 0, 0, &[0; 4]), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(WINDOW_UPDATE, 0, 0, &[0x7f, 255, 255, 255]), "GOAWAY 0 FLOW_CONTROL_ERROR"),
        (frame(WINDOW_UPDATE, 0, 3, &[0, 0, 0, 1]), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(PUSH_PROMISE, 0, 1, &[0; 4]), "GOAWAY 0 PROTOCOL_ERROR"),
        (frame(PRIORITY, 0, 0, &[0; 5]), "GOAWAY 0 PROTOCOL_ERROR"),
        (b"\0\x40\x01\0\0\0\0\0\x01".to_vec(), "GOAWAY 0 FRAME_SIZE_ERROR"),
        (frame(GOAWAY, 0, 1, &[0; 8]), "GOAWAY 0 PROTOCOL_ERROR"),
    ];
    for (input, expected) in cases {
        let mut core = server();
        core.receive(&input);
        let output = show(&take(&mut core));
        assert_eq!(output.last().map(String::as_str), Some(expected), "{:?}", show(&input));
        assert!(core.is_closed());
        core.receive(&request(9, 0));
        assert_eq!(core.output_len(), 0, "a closed connection must not reply");
    }
    let mut core = Core::server(Config::default());
    core.receive(b"GET / HTTP/1.1\r\n");
    assert!(core.is_closed());
    let mut core = Core::server(Config::default());
    core.receive(&[&PREFACE[..], &frame(PING, 0, 0, &[0; 8])].concat());
    assert!(core.is_closed(), "the first frame must be SETTINGS");
}

#[test]
fn wrong_streams_are_reset() {
    let literal = |name: &str, value: &str| {
        [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    let with = |extra: &[u8]| frame(HEADERS, END_HEADERS, 1, &[REQUEST, extra].concat());
    let cases: Vec<(Vec<u8>, &str)> = vec![
        (with(&literal("Big", "x")), "RST 1 PROTOCOL_ERROR"),
        (with(&literal("connection", "close")), "RST 1 PROTOCOL_ERROR"),
        (with(&literal("te", "gzip")), "RST 1 PROTOCOL_ERROR"),
        (with(&literal(":other", "x")), "RST 1 PROTOCOL_ERROR"),
        (with(&literal("a", "line\nbreak")), "RST 1 PROTOCOL_ERROR"),
        (with(b"\x83"), "RST 1 PROTOCOL_ERROR"),
        (with(&[literal("a", "b"), vec![0x81]].concat()), "RST 1 PROTOCOL_ERROR"),
        (with(&literal("content-length", "no")), "RST 1 PROTOCOL_ERROR"),
        (frame(HEADERS, END_HEADERS, 1, b"\x83\x86"), "RST 1 PROTOCOL_ERROR"),
        (frame(HEADERS, END_HEADERS, 1, b"\x83\x86\x04\0"), "RST 1 PROTOCOL_ERROR"),
        (frame(HEADERS, END_HEADERS, 1, b"\x88"), "RST 1 PROTOCOL_ERROR"),
        ([request(1, END_STREAM), frame(DATA, 0, 1, b"x")].concat(), "RST 1 STREAM_CLOSED"),
        ([request(1, END_STREAM), request(1, END_STREAM)].concat(), "RST 1 STREAM_CLOSED"),
        ([request(1, 0), request(1, END_STREAM)].concat(), "RST 1 PROTOCOL_ERROR"),
        ([request(1, 0), frame(HEADERS, END_HEADERS, 1, b"")].concat(), "RST 1 PROTOCOL_ERROR"),
        ([request(1, 0), frame(WINDOW_UPDATE, 0, 1, &[0; 4])].concat(), "RST 1 PROTOCOL_ERROR"),
        (
            [request(1, 0), frame(WINDOW_UPDATE, 0, 1, &[0x7f, 255, 255, 255])].concat(),
            "RST 1 FLOW_CONTROL_ERROR",
        ),
        (frame(PRIORITY, 0, 1, &[0; 4]), "RST 1 FRAME_SIZE_ERROR"),
        (
            [with(&literal("content-length", "3")), frame(DATA, END_STREAM, 1, b"xy")].concat(),
            "RST 1 PROTOCOL_ERROR",
        ),
        (
            [with(&literal("content-length", "3")), frame(DATA, 0, 1, b"wxyz")].concat(),
            "RST 1 PROTOCOL_ERROR",
        ),
    ];
    for (input, expected) in cases {
        let mut core = server();
        check(&mut core, &input, &[expected]);
        check(&mut core, &frame(PING, 0, 0, &[0; 8]), &["PING 1"]);
    }
}

#[test]
fn closed_streams_are_distinguished_from_idle_ones() {
    let mut core = server();
    core.receive(&request(1, END_STREAM));
    let key = core.accept().unwrap();
    respond(&mut core, key, b"");
    take(&mut core);
    check(&mut core, &frame(DATA, 0, 1, b"late"), &["RST 1 STREAM_CLOSED"]);
    check(&mut core, &frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]), &[]);
    check(&mut core, &frame(RST_STREAM, 0, 1, &[0; 4]), &[]);
    // Frames on a stream that we reset may have been in flight, so they are not an error.
    core.receive(&request(3, 0));
    let key = core.accept().unwrap();
    core.reset(key, Reason::CANCEL);
    take(&mut core);
    check(&mut core, &request(3, END_STREAM), &[]);
    // Frames on a stream that the client ended are an error.
    check(&mut core, &request(1, END_STREAM), &["GOAWAY 3 STREAM_CLOSED"]);
}

/// `etcdctl` 3.4 sends the whole endpoint URL as `:authority`, where HTTP/2 expects a host.
#[test]
fn any_authority_is_taken() {
    for authority in ["http://127.0.0.1:2379", "/unix/socket", "", "a b%"] {
        let mut core = server();
        let mut block = vec![0x83, 0x86, 0x84, 0x01, authority.len() as u8];
        block.extend_from_slice(authority.as_bytes());
        core.receive(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &block));
        let key = core.accept().expect("accepted");
        assert_eq!(core.head(key).authority(), Some(authority.as_bytes()));
    }
}

#[test]
fn streams_are_limited() {
    let mut core = server_with(Config { max_concurrent_streams: 2, ..Config::default() });
    core.receive(&[request(1, 0), request(3, 0)].concat());
    check(&mut core, &request(5, 0), &["RST 5 REFUSED_STREAM"]);
    let first = core.accept().unwrap();
    core.release(first);
    core.release(first);
    assert_eq!(show(&take(&mut core)), ["RST 1 CANCEL"]);
    check(&mut core, &request(7, 0), &[]);
    assert_eq!(core.stream_counts(), (2, 0));
}

#[test]
fn going_away_lets_streams_finish() {
    let mut core = server();
    core.receive(&request(1, END_STREAM));
    core.go_away();
    assert_eq!(show(&take(&mut core)), ["GOAWAY 2147483647 NO_ERROR", "PING 0"]);
    // The client opened this stream before it received the GOAWAY.
    core.receive(&request(3, END_STREAM));
    check(&mut core, &frame(PING, ACK, 0, &SHUTDOWN_PING), &["GOAWAY 3 NO_ERROR"]);
    core.receive(&[request(5, 0), frame(DATA, 0, 5, b"x")].concat());
    assert!(!core.is_closed());
    while let Some(key) = core.accept() {
        respond(&mut core, key, b"");
    }
    assert!(core.is_closed());
}

/// Returns a server with one open stream and a delayed BDP ping reply. The arguments set the client's windows.
fn server_with_delayed_ping(stream_window: u32, more_for_connection: u32) -> (Core, Key) {
    let mut core = server();
    let setting = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &stream_window.to_be_bytes()].concat();
    core.receive(&frame(SETTINGS, 0, 0, &setting));
    core.receive(&frame(WINDOW_UPDATE, 0, 0, &more_for_connection.to_be_bytes()));
    core.receive(&request(1, END_STREAM));
    let key = core.accept().unwrap();
    core.send_head(key, &Rc::new(Head::response(200)), false).unwrap();
    take(&mut core);
    for _ in 0..INITIAL_BDP_PINGS {
        check(&mut core, &frame(PING, 0, 0, &BDP_PING), &["PING 1"]);
    }
    check(&mut core, &frame(PING, 0, 0, &BDP_PING), &[]);
    (core, key)
}

/// Returns the number of data bytes sent before each ping reply.
fn data_before_pongs(core: &mut Core) -> Vec<usize> {
    let (mut sent, mut found) = (0, Vec::new());
    for line in show(&take(core)) {
        match line.strip_prefix("DATA 1 0 ") {
            Some(len) => sent += len.parse::<usize>().unwrap(),
            None if line == "PING 1" => found.push(sent),
            None => panic!("{line}"),
        }
    }
    found
}

#[test]
fn a_bdp_ping_is_answered_after_enough_data() {
    let (mut core, key) = server_with_delayed_ping(1 << 24, 1 << 24);
    for _ in 1..BDP_SAMPLE_BYTES / 1024 {
        core.send_data(key, vec![0; 1024].into(), false).unwrap();
        assert_eq!(data_before_pongs(&mut core), [0; 0]);
    }
    core.send_data(key, vec![0; 1024].into(), false).unwrap();
    assert_eq!(data_before_pongs(&mut core), [1024]);
    // Each ping gets one reply, which may come in the middle of a large message.
    core.send_data(key, vec![0; 3 * BDP_SAMPLE_BYTES].into(), false).unwrap();
    assert_eq!(data_before_pongs(&mut core), [0; 0]);
    core.receive(&frame(PING, 0, 0, &BDP_PING));
    core.send_data(key, vec![0; 3 * BDP_SAMPLE_BYTES].into(), false).unwrap();
    assert_eq!(data_before_pongs(&mut core), [BDP_SAMPLE_BYTES]);
}

/// The client enlarges its windows only when it receives the reply.
#[test]
fn a_bdp_ping_is_answered_when_a_window_is_exhausted() {
    let cases = [(1_000, 1 << 24, 1, 1_000), (1 << 24, 1, 0, 65_536)];
    for (stream_window, more_for_connection, narrow, room) in cases {
        let (mut core, key) = server_with_delayed_ping(stream_window, more_for_connection);
        core.send_data(key, vec![0; 100_000].into(), false).unwrap();
        assert_eq!(data_before_pongs(&mut core), [room]);
        // With high latency, the ping arrives after the window is already exhausted.
        core.receive(&frame(PING, 0, 0, &BDP_PING));
        core.receive(&frame(WINDOW_UPDATE, 0, narrow, &100_000_u32.to_be_bytes()));
        assert_eq!(data_before_pongs(&mut core), [0]);
        check(&mut core, &frame(PING, 0, 0, &BDP_PING), &[]);
    }
}

#[test]
fn other_pings_are_answered_at_once_and_none_is_left_out() {
    let (mut core, _) = server_with_delayed_ping(1 << 24, 1 << 24);
    check(&mut core, &frame(PING, 0, 0, &BDP_PING), &["PING 1"]);
    core.receive(&frame(PING, 0, 0, &[0; 8]));
    assert_eq!(take(&mut core), [frame(PING, ACK, 0, &BDP_PING), frame(PING, ACK, 0, &[0; 8])].concat());
    // Only a server delays the reply. A server's BDP ping measures the request direction, so a client answers at once.
    let mut client = Core::client(Config::default());
    client.receive(&frame(SETTINGS, 0, 0, &[]));
    take(&mut client);
    for _ in 0..=INITIAL_BDP_PINGS {
        check(&mut client, &frame(PING, 0, 0, &BDP_PING), &["PING 1"]);
    }
}

#[test]
fn a_reset_discards_only_incomplete_requests() {
    let mut core = server();
    core.receive(&[request(1, 0), frame(DATA, 0, 1, b"half")].concat());
    core.receive(&[request(3, 0), frame(DATA, END_STREAM, 3, b"whole")].concat());
    core.receive(&frame(RST_STREAM, 0, 1, &[0, 0, 0, 8]));
    core.receive(&frame(RST_STREAM, 0, 3, &[0, 0, 0, 8]));
    let (half, whole) = (core.accept().unwrap(), core.accept().unwrap());
    let cancel = Broken::ByPeer(Reason::CANCEL);
    assert_eq!(read_all(&mut core, half), (vec![], Some(cancel), false));
    assert_eq!(read_all(&mut core, whole), (b"whole".to_vec(), None, true));
    assert_eq!(core.poll_reset(whole, &cx()), Poll::Ready(cancel));
    assert_eq!(core.send_head(whole, &Rc::new(Head::response(200)), true), Err(cancel));
    assert_eq!(core.stream_counts(), (0, 2));
    for key in [half, half, whole, whole] {
        core.release(key);
    }
    assert_eq!(core.stream_counts(), (0, 0));
}

/// CVE-2023-44487: the client opens streams and resets them immediately, while their handlers keep running.
#[test]
fn rapid_resets_end_the_connection() {
    let mut core = server_with(Config { max_concurrent_streams: 100, ..Config::default() });
    let mut id = 1;
    while !core.is_closed() {
        core.receive(&[request(id, END_STREAM), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat());
        id += 2;
        assert!(id < 40_000);
    }
    assert_eq!(show(&take(&mut core)).last().unwrap(), &format!("GOAWAY {} ENHANCE_YOUR_CALM", id - 2));
    // Any number of resets is allowed if the handlers exit promptly.
    let mut core = server();
    for id in (1..100_000).step_by(2) {
        core.receive(&[request(id, END_STREAM), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat());
        let key = core.accept().unwrap();
        core.release(key);
        core.release(key);
    }
    assert!(!core.is_closed());
    // While the server cannot respond, clients that cancel and retry cost no more than clients that wait.
    let mut core = server();
    for id in (1..40_000).step_by(2) {
        core.receive(&[request(id, END_STREAM), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat());
    }
    assert_eq!((core.is_closed(), core.stream_counts()), (false, (0, 20_000)));
}

/// The default allows any number of open streams, but not any number of handlers for streams that were reset.
#[test]
fn orphans_are_limited_where_streams_are_not() {
    let resets: [fn(u32) -> Vec<u8>; 3] = [
        |id| frame(RST_STREAM, 0, id, &[0, 0, 0, 8]),
        // These two make the server reset the stream (CVE-2025-8671).
        |id| frame(WINDOW_UPDATE, 0, id, &[0; 4]),
        |id| frame(DATA, 0, id, b"after the end"),
    ];
    for (reset, max_concurrent_streams) in resets.into_iter().zip([u32::MAX, u32::MAX, 1_000_000]) {
        let mut core = server_with(Config { max_concurrent_streams, ..Config::default() });
        for id in (1..).step_by(2).take(MAX_ORPHAN_LIMIT + 1) {
            assert!(!core.is_closed(), "stream {id}");
            core.receive(&[request(id, END_STREAM), reset(id)].concat());
        }
        assert!(core.is_closed());
    }
}

#[test]
fn a_stream_is_reset_only_once() {
    let late = |id| [frame(DATA, 0, id, b"late"), frame(DATA, 0, id, b"later")].concat();
    let mut core = server_with(Config { max_concurrent_streams: 1, ..Config::default() });
    // The stream is refused before it has a handler.
    check(&mut core, &[request(1, 0), request(3, 0), late(3)].concat(), &["RST 3 REFUSED_STREAM"]);
    // The response is sent before the request is complete, as for a put that exceeds the size limit.
    let key = core.accept().unwrap();
    respond(&mut core, key, b"");
    check(&mut core, &late(1), &["HEADERS 1 4", "DATA 1 1 0", "RST 1 NO_ERROR"]);
    // Frames that follow the client's own END_STREAM or reset are an error.
    check(&mut core, &[request(5, END_STREAM), late(5)].concat(), &["RST 5 STREAM_CLOSED"]);
    let reset = frame(RST_STREAM, 0, 7, &[0, 0, 0, 8]);
    check(&mut core, &[request(7, 0), reset, late(7), request(7, 0)].concat(), &["RST 7 STREAM_CLOSED"]);
    // Discarded data still counts against the connection window, which is then replenished.
    let discarded = frame(DATA, 0, 1, &[0; 16_384]).repeat(512);
    core.receive(&discarded);
    assert!(matches!(&show(&take(&mut core))[..], [update] if update.starts_with("WINDOW 0 ")));
}

/// Opens a stream with `len` bytes of data, and exchanges frames until neither side has any to send.
fn upload(pair: &mut Pair, len: usize) -> Key {
    let head = Rc::new(Head::request("POST", "http", "a", "/"));
    let Poll::Ready(Ok(key)) = pair.client.poll_open(&head, false, &cx()) else { panic!("not opened") };
    pair.client.send_data(key, vec![0; len].into(), true).unwrap();
    while pair.exchange() {}
    pair.server.accept().unwrap()
}

#[test]
fn unread_streams_do_not_block_the_connection() {
    const STREAM_BYTES: usize = 8192;
    let limits = config(STREAM_BYTES as u32, 16 * STREAM_BYTES as u32, 16_384);
    let mut pair = Pair::new(Config::default(), limits, vec![10_000]);
    while pair.exchange() {}
    let mut stalled = Vec::new();
    for count in [9, 16, 127] {
        stalled.resize_with(count, || upload(&mut pair, 2 * STREAM_BYTES));
        // Other streams can transfer more than a whole connection window while these are stalled.
        for _ in 0..20 {
            let key = upload(&mut pair, STREAM_BYTES);
            assert_eq!(read_all(&mut pair.server, key), (vec![0; STREAM_BYTES], None, true), "{count}");
        }
    }
    // At the limit, the client has to wait until a handler reads or exits.
    stalled.resize_with(140, || upload(&mut pair, 2 * STREAM_BYTES));
    assert_eq!(pair.server.held_bytes(), 128 * STREAM_BYTES);
    let waiting = upload(&mut pair, 100);
    assert_eq!(read_all(&mut pair.server, waiting), (Vec::new(), None, false));
    for key in stalled {
        pair.server.release(key);
        pair.server.release(key);
    }
    while pair.exchange() {}
    assert_eq!(read_all(&mut pair.server, waiting), (vec![0; 100], None, true));
    assert_eq!(pair.server.unread_bytes, 0);
}

/// An HPACK string of 4,000 bytes.
fn long_string(byte: u8) -> Vec<u8> {
    [&b"\x7f\xa1\x1e"[..], &[byte; 4000]].concat()
}

/// Splits a header block into a HEADERS frame and as many CONTINUATION frames as necessary.
fn headers(id: u32, flags: u8, block: &[u8]) -> Vec<u8> {
    let parts = block.chunks(16_384).enumerate();
    let frames = parts.map(|(index, part)| {
        let end = if (index + 1) * 16_384 >= block.len() { END_HEADERS } else { 0 };
        if index == 0 { frame(HEADERS, flags | end, id, part) } else { frame(CONTINUATION, end, id, part) }
    });
    frames.flatten().collect()
}

/// Returns pairs of a table entry and a block of fields that decodes to about 240 kB using that entry.
fn large_lists() -> [(Vec<u8>, Vec<u8>); 4] {
    let long_name = [&b"\x40"[..], &long_string(b'x'), b"\0"].concat();
    let long_value = [&b"\x40\x01a"[..], &long_string(b'v')].concat();
    let short = b"\x40\x01a\x01b".to_vec();
    // 2,500 zero bytes are the Huffman code of 4,000 times the digit 0.
    let huffman = [&b"\0\x01a\xff\xc5\x12"[..], &[0; 2500]].concat();
    [
        (long_name, b"\x7e\0".repeat(60)),
        (long_value, b"\xbe".repeat(60)),
        (short.clone(), b"\x7e\0".repeat(7300)),
        (short, huffman.repeat(60)),
    ]
}

/// About 8 MiB of such lists fit into the budget.
const LARGE_LISTS_IN_BUDGET: std::ops::Range<usize> = 32..42;

#[test]
fn large_request_headers_share_a_budget() {
    for (entry, fields) in large_lists() {
        let mut core = server();
        core.receive(&headers(1, 0, &[REQUEST, &entry].concat()));
        core.accept().unwrap();
        let block = [REQUEST, &fields].concat();
        (3..100).step_by(2).for_each(|id| core.receive(&headers(id, 0, &block)));
        let keys: Vec<_> = std::iter::from_fn(|| core.accept()).collect();
        let heads: Vec<_> = keys.into_iter().map(|key| core.head(key)).collect();
        assert!(LARGE_LISTS_IN_BUDGET.contains(&heads.len()), "{}", heads.len());
        assert_eq!(show(&take(&mut core)).last().unwrap(), "RST 99 REFUSED_STREAM");
        // Ordinary requests are not affected, and the budget is returned when a handler drops its headers.
        check(&mut core, &request(101, 0), &[]);
        drop(heads);
        check(&mut core, &headers(103, 0, &block), &[]);
    }
}

#[test]
fn large_trailers_and_response_headers_share_a_budget() {
    let head = Rc::new(Head::request("POST", "http", "a", "/"));
    for (entry, fields) in large_lists() {
        let (mut server, mut client) = (server(), Core::client(Config::default()));
        client.receive(&frame(SETTINGS, 0, 0, &[]));
        for id in (1..100).step_by(2) {
            let fields = if id == 1 { &entry } else { &fields };
            server.receive(&[request(id, 0), headers(id, END_STREAM, fields)].concat());
            assert!(client.poll_open(&head, true, &cx()).is_ready());
            take(&mut client);
            client.receive(&headers(id, 0, &[b"\x88", &fields[..]].concat()));
        }
        for mut core in [server, client] {
            assert!(
                LARGE_LISTS_IN_BUDGET.contains(&(core.stream_counts().0 - 1)),
                "{:?}",
                core.stream_counts()
            );
            assert_eq!(show(&take(&mut core)).last().unwrap(), "RST 99 ENHANCE_YOUR_CALM");
        }
    }
}

/// A Kubernetes API server has a stream for each watch, and each stream carries the token.
#[test]
fn many_streams_with_tokens_are_accepted() {
    let indexed = [&b"\x40\x05token"[..], &long_string(b't')].concat();
    let literal = [&b"\x10\x05token"[..], &long_string(b't')].concat();
    for (first, fields, count) in [(&indexed, vec![0xbe], 50_000), (&literal, literal.repeat(3), 1_500)] {
        let mut core = server();
        core.receive(&headers(1, 0, &[REQUEST, first].concat()));
        let block = [REQUEST, &fields].concat();
        (3..).step_by(2).take(count).for_each(|id| core.receive(&headers(id, 0, &block)));
        assert_eq!((core.stream_counts(), core.output_len()), ((count + 1, 0), 0));
    }
}

#[test]
fn header_floods_are_bounded() {
    // Send an endless series of CONTINUATION frames, both empty and non-empty.
    for part in [&b""[..], &[0x83; 10_000]] {
        let mut core = server();
        core.receive(&frame(HEADERS, 0, 1, b""));
        let continued = frame(CONTINUATION, 0, 1, part);
        let count = (0..1000)
            .take_while(|_| {
                !core.is_closed() && {
                    core.receive(&continued);
                    true
                }
            })
            .count();
        assert!(count < 300, "{count}");
        assert!(show(&take(&mut core)).last().unwrap().ends_with("ENHANCE_YOUR_CALM"));
    }
    // A header list that exceeds the limit is answered with status 431.
    let mut core = server();
    let mut block = vec![0x40, 1, b'a', 0x7f, 0xa1, 0x1e];
    block.extend(vec![b'v'; 4000]);
    block.extend(vec![0xbe; 1000]);
    check(&mut core, &frame(HEADERS, END_HEADERS, 1, &block), &["HEADERS 1 5", "RST 1 NO_ERROR"]);
}

/// If the peer provokes replies but does not read them, the server stops reading from it.
#[test]
fn answers_that_are_not_read_stop_the_reading() {
    for flood in [frame(PING, 0, 0, &[0; 8]), frame(SETTINGS, 0, 0, &[0; 6]), frame(PRIORITY, 0, 1, b"")] {
        let mut core = server();
        core.receive(&request(1, END_STREAM));
        let mut rounds = 0;
        while core.wants_input() {
            core.receive(&flood);
            rounds += 1;
            assert!(rounds < 200_000);
        }
        assert!(core.held_bytes() < 2 << 20 && !core.is_closed());
        take(&mut core);
        assert!(core.wants_input());
    }
}

/// Each of these 15-byte SETTINGS frames makes the server update every stream.
#[test]
fn windows_of_many_streams_are_not_changed_for_ever() {
    let mut core = server();
    (0..5_000).for_each(|number| core.receive(&request(2 * number + 1, 0)));
    let settings =
        [frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\x01"), frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\x02")].concat();
    let rounds = (0..10_000).take_while(|_| {
        core.receive(&settings);
        take(&mut core);
        !core.is_closed()
    });
    assert!((100..2_000).contains(&rounds.count()));
}

/// Tiny unread frames have no per-frame memory overhead.
#[test]
fn small_frames_do_not_pile_up() {
    let mut core = server();
    core.receive(&request(1, 0));
    let tiny = frame(DATA, 0, 1, b"x");
    for _ in 0..1 << 20 {
        core.receive(&tiny);
    }
    assert!(core.held_bytes() < 3 << 20, "{}", core.held_bytes());
    check(&mut core, &tiny, &["RST 1 FLOW_CONTROL_ERROR"]);
    // The reset discards the buffered data, which replenishes the connection window.
    assert_eq!(core.held_bytes(), 0);
}

#[test]
fn a_stalled_reader_is_limited_by_the_send_buffer() {
    let mut core = server();
    core.receive(&request(1, END_STREAM));
    let key = core.accept().unwrap();
    core.send_head(key, &Rc::new(Head::response(200)), false).unwrap();
    let mut sent = 0;
    while let Poll::Ready(Ok(room)) = core.poll_room(key, &cx()) {
        let part = room.min(10_000);
        core.send_data(key, Bytes::from(vec![0; part]), false).unwrap();
        sent += part;
        take(&mut core);
    }
    assert_eq!(sent, 65_535 + (256 << 10));
    check(&mut core, &frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9]), &[]);
    let more = [frame(WINDOW_UPDATE, 0, 0, &[0, 1, 0, 0])].concat();
    check(&mut core, &more, &["DATA 1 0 9"]);
    assert_eq!(core.poll_room(key, &cx()), Poll::Ready(Ok(9)));
}

#[test]
fn window_settings_apply_to_open_streams() {
    let mut core = server();
    core.receive(&frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\x0a"));
    core.receive(&request(1, END_STREAM));
    take(&mut core);
    let key = core.accept().unwrap();
    respond(&mut core, key, b"twenty bytes of data");
    assert_eq!(show(&take(&mut core)), ["HEADERS 1 4", "DATA 1 0 10"]);
    // The window becomes negative, then 1, and then large enough for the rest.
    check(&mut core, &frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\x02"), &["SETTINGS 1"]);
    check(&mut core, &frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 9]), &["DATA 1 0 1"]);
    check(&mut core, &frame(SETTINGS, 0, 0, b"\0\x04\0\0\x01\0"), &["SETTINGS 1", "DATA 1 1 9"]);
    assert_eq!(core.stream_counts(), (0, 0));
}

/// A client and a server connected in memory. Bytes are delivered in pieces of the sizes in `cuts`.
struct Pair {
    client: Core,
    server: Core,
    cuts: Vec<usize>,
    at: usize,
}

impl Pair {
    fn new(client: Config, server: Config, cuts: Vec<usize>) -> Self {
        Self { client: Core::client(client), server: Core::server(server), cuts, at: 0 }
    }

    /// Delivers the pending output in both directions. Returns false if there was none.
    fn exchange(&mut self) -> bool {
        let (up, down) = (take(&mut self.client), take(&mut self.server));
        for (bytes, up) in [(&up, true), (&down, false)] {
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                self.at += 1;
                let (part, after) = rest.split_at(self.cuts[self.at % self.cuts.len()].min(rest.len()));
                if up { &mut self.server } else { &mut self.client }.receive(part);
                rest = after;
            }
        }
        !up.is_empty() || !down.is_empty()
    }
}

fn config(stream: u32, connection: u32, frame: u32) -> Config {
    let (stream_window_bytes, connection_window_bytes, max_frame_bytes) = (stream, connection, frame);
    Config { stream_window_bytes, connection_window_bytes, max_frame_bytes, ..Config::default() }
}

fn pattern(seed: usize, len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 31 + seed * 7 + at / 251) as u8).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..Default::default() })]

    /// For any window sizes and any splitting of the input, every stream receives its data in order and its trailers,
    /// and no memory stays allocated.
    #[test]
    fn every_byte_arrives(
        windows in prop::collection::vec(1_u32..200_000, 4),
        frames in prop::collection::vec(16_384_u32..100_000, 2),
        bodies in prop::collection::vec((0_usize..150_000, 0_usize..150_000), 1..6),
        cuts in prop::collection::vec(1_usize..40_000, 1..8),
    ) {
        let mut pair =
            Pair::new(config(windows[0], windows[1], frames[0]), config(windows[2], windows[3], frames[1]), cuts);
        let head = Rc::new(Head::request("POST", "http", "me", "/x"));
        let answer = Rc::new(Head::response(200));
        let trailers = Rc::new(Head::trailers().with(Field::new("grpc-status", "0")));
        let mut calls = Vec::new();
        for (index, (up, _)) in bodies.iter().enumerate() {
            let Poll::Ready(Ok(key)) = pair.client.poll_open(&head, false, &cx()) else { panic!("opens") };
            pair.client.send_data(key, pattern(index, *up).into(), true).unwrap();
            calls.push((key, Vec::new(), false));
        }
        let mut served: Vec<(Key, Vec<u8>, bool)> = Vec::new();
        loop {
            let moved = pair.exchange();
            while let Some(key) = pair.server.accept() {
                served.push((key, Vec::new(), false));
            }
            for (index, (key, got, done)) in served.iter_mut().enumerate() {
                if *done {
                    continue;
                }
                let (data, broken, end) = read_all(&mut pair.server, *key);
                prop_assert_eq!(broken, None);
                got.extend(data);
                if end {
                    prop_assert_eq!(&*got, &pattern(index, bodies[index].0));
                    pair.server.send_head(*key, &answer, false).unwrap();
                    pair.server.send_data(*key, pattern(index + 9, bodies[index].1).into(), false).unwrap();
                    pair.server.send_trailers(*key, &trailers).unwrap();
                    pair.server.release(*key);
                    pair.server.release(*key);
                    *done = true;
                }
            }
            for (key, got, done) in calls.iter_mut().filter(|(.., done)| !done) {
                let (data, broken, end) = read_all(&mut pair.client, *key);
                prop_assert_eq!(broken, None);
                got.extend(data);
                *done = end;
            }
            if !moved {
                break;
            }
        }
        for (index, (key, got, done)) in calls.iter().enumerate() {
            prop_assert!(done, "stream {} of {:?}", index, pair.client.stream_counts());
            prop_assert_eq!(got, &pattern(index + 9, bodies[index].1));
            let trailers = pair.client.take_trailers(*key).expect("trailers");
            prop_assert_eq!(trailers.get("grpc-status"), Some(&b"0"[..]));
            pair.client.release(*key);
            pair.client.release(*key);
        }
        prop_assert_eq!((pair.client.stream_counts(), pair.server.stream_counts()), ((0, 0), (0, 0)));
        prop_assert_eq!(pair.server.held_bytes() + pair.client.held_bytes(), 0);
    }

    /// Feeding the input one byte at a time has the same result as feeding it all at once.
    #[test]
    fn input_may_be_split_anywhere(bodies in prop::collection::vec(0_usize..40, 1..5), junk in prop::collection::vec(any::<u8>(), 0..60)) {
        let mut input = Vec::new();
        for (index, len) in bodies.iter().enumerate() {
            let id = 2 * index as u32 + 1;
            input.extend(frame(HEADERS, 0, id, &REQUEST[..2]));
            input.extend(frame(CONTINUATION, END_HEADERS, id, &REQUEST[2..]));
            input.extend(frame(DATA, END_STREAM, id, &pattern(index, *len)));
        }
        input.extend(&junk);
        let run = |pieces: std::slice::Chunks<'_, u8>| {
            let mut core = server();
            pieces.for_each(|piece| core.receive(piece));
            let mut bodies = Vec::new();
            while let Some(key) = core.accept() {
                bodies.push(read_all(&mut core, key));
            }
            (bodies, take(&mut core), core.is_closed())
        };
        prop_assert_eq!(run(input.chunks(1)), run(input.chunks(input.len())));
    }
}
