//! Tests against a server that retires its connections, and that sends more than a client reads.

use bytes::Bytes;
use tokio::net::TcpListener;
use tower::Service as _;

use super::*;

const RESPONSE_BYTES: usize = 2 * STREAM_WINDOW_BYTES as usize;

type Server = h2::server::Connection<TcpStream, Bytes>;

async fn listen() -> (TcpListener, Pool) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string());
    (listener, Pool::start(vec![endpoint], tests::plaintext_dial(&[])))
}

async fn accept(listener: &TcpListener) -> Server {
    h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap()
}

/// Answers each request with `bytes`, until the connection ends.
async fn serve(server: &mut Server, bytes: usize) {
    while let Some(Ok((_, mut respond))) = server.accept().await {
        let mut body = respond.send_response(Response::new(()), false).unwrap();
        body.send_data(vec![0; bytes].into(), true).unwrap();
    }
}

async fn request(pool: &Pool) -> ResponseBody {
    pool.ready().await.call(Request::new(Body::empty())).await.unwrap().into_body()
}

#[tokio::test]
async fn a_connection_that_has_answered_is_replaced_without_a_backoff() {
    for is_graceful in [true, false] {
        let (listener, pool) = listen().await;
        let mut server = accept(&listener).await;
        tokio::select! {
            () = serve(&mut server, 0) => panic!("the client closed the connection"),
            _ = request(&pool) => {}
        }

        if is_graceful {
            server.graceful_shutdown();
            serve(&mut server, 0).await;
        }
        drop(server);

        // A failure is recorded before each backoff.
        let _next = listener.accept().await.unwrap();
        assert_eq!(pool.last_failure(), None);
    }
}

#[tokio::test]
async fn unread_responses_block_no_other_call() {
    for paused in [2, 20] {
        let (listener, pool) = listen().await;
        tokio::spawn(async move { serve(&mut accept(&listener).await, RESPONSE_BYTES).await });
        let mut unread = Vec::new();
        for _ in 0..paused {
            unread.push(request(&pool).await);
        }

        let read = tokio::time::timeout(Duration::from_secs(60), request(&pool).await.collect()).await;
        assert_eq!(read.unwrap().unwrap().to_bytes().len(), RESPONSE_BYTES);
    }
}

#[tokio::test]
async fn a_large_response_arrives_in_large_frames() {
    let (listener, pool) = listen().await;
    tokio::spawn(async move { serve(&mut accept(&listener).await, RESPONSE_BYTES).await });

    let mut body = request(&pool).await;
    let mut largest = 0_usize;
    while let Some(frame) = body.frame().await {
        largest = largest.max(frame.unwrap().into_data().unwrap().len());
    }

    assert_eq!(largest, MAX_FRAME_BYTES as usize);
}
