//! `etcd gateway`: a TCP proxy that forwards each connection to a reachable endpoint.
//!
//! An endpoint that cannot be connected to is deactivated, and is checked again once per retry interval, or as soon
//! as a client finds no active endpoint. The gateway does not inspect the traffic.
//!
//! It runs on the caller's Tokio runtime. Each connection uses one task, in which `relay` passes its bytes.
//!
//! **Source**: etcd `server/proxy/tcpproxy`.

mod pick;
mod relay;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use telemetry::log;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

pub use pick::Endpoint;
use pick::Picker;
use relay::Relay;

/// The retry interval used for `--retry-delay=0`.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// An endpoint that does not accept a connection within this time is deactivated.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Gateway {
    picker: Mutex<Picker>,
    interval: Duration,
    relay: Relay,
}

impl Gateway {
    /// Creates a gateway for `endpoints`. Deactivated endpoints are checked again every `interval`.
    pub fn new(endpoints: Vec<Endpoint>, interval: Duration) -> Arc<Self> {
        let interval = if interval.is_zero() { DEFAULT_INTERVAL } else { interval };
        Arc::new(Self { picker: Mutex::new(Picker::new(endpoints)), interval, relay: Relay::default() })
    }

    /// Accepts and forwards connections. Never returns.
    pub async fn run(self: Arc<Self>, listener: TcpListener) {
        let addresses: Vec<String> = self.picker.lock().addresses().map(str::to_owned).collect();
        log::info!("ready to proxy client requests", "endpoints" => &addresses);
        tokio::spawn(self.clone().monitor());
        loop {
            match listener.accept().await {
                Ok((caller, _)) => drop(tokio::spawn(self.clone().serve(caller))),
                Err(error) => {
                    log::warn!("failed to accept a connection", "error" => error.to_string());
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, caller: TcpStream) {
        let Some(endpoint) = self.connect().await else { return };
        for stream in [&caller, &endpoint] {
            let _ = stream.set_nodelay(true);
            // Enable TCP keepalive on both connections. If the client or the endpoint disappears without closing its
            // connection, the gateway then notices and closes the other connection too.
            client::internal::detect_death(stream);
        }
        // Ignore errors: the client and the endpoint handle a broken connection themselves.
        let _ = self.relay.run(caller, endpoint).await;
    }

    /// Connects to the next reachable endpoint. Returns `None` if none is reachable.
    async fn connect(self: &Arc<Self>) -> Option<TcpStream> {
        if let Some(stream) = self.connect_to_active().await {
            return Some(stream);
        }

        // A rolling restart deactivates every endpoint. The checks are tasks, so that they finish after the first success.
        let inactive = self.picker.lock().inactive();
        let check = |(number, address)| tokio::spawn(self.clone().reactivate(number, address));
        let mut checks: FuturesUnordered<_> = inactive.into_iter().map(check).collect();
        while let Some(Ok(Err(_))) = checks.next().await {}

        self.connect_to_active().await
    }

    /// Activates an endpoint if it accepts a connection.
    async fn reactivate(self: Arc<Self>, number: usize, address: String) -> Result<(), String> {
        dial(&address).await?;
        self.picker.lock().set_active(number, true);
        log::info!("activated", "address" => address);
        Ok(())
    }

    async fn connect_to_active(&self) -> Option<TcpStream> {
        loop {
            let (number, address) = self.picker.lock().pick()?;
            match dial(&address).await {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    self.picker.lock().set_active(number, false);
                    log::warn!(
                        "deactivated endpoint",
                        "address" => address,
                        "interval" => self.interval,
                        "error" => error
                    );
                }
            }
        }
    }

    async fn monitor(self: Arc<Self>) {
        loop {
            sleep(self.interval).await;
            let inactive = self.picker.lock().inactive();
            for (number, address) in inactive {
                let gateway = self.clone();
                tokio::spawn(async move {
                    if let Err(error) = gateway.clone().reactivate(number, address.clone()).await {
                        log::warn!(
                            "failed to activate endpoint (stay inactive for another interval)",
                            "address" => address,
                            "interval" => gateway.interval,
                            "error" => error
                        );
                    }
                });
            }
        }
    }
}

/// Connects to `address`. Errors are formatted like Go's.
async fn dial(address: &str) -> Result<TcpStream, String> {
    match timeout(DIAL_TIMEOUT, dns::dial::connect(address)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(format!("dial tcp {address}: connect: {}", tls::explain(&error))),
        Err(_) => Err(format!("dial tcp {address}: i/o timeout")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn listen() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    /// Replies to each connection with `name`.
    fn answer(listener: TcpListener, name: &'static [u8; 1]) -> tokio::task::AbortHandle {
        let task = tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let _ = socket.write_all(name).await;
            }
        });
        task.abort_handle()
    }

    async fn ask(port: u16) -> Option<u8> {
        let ask = async {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            socket.read_u8().await.ok()
        };
        timeout(Duration::from_secs(20), ask)
            .await
            .expect("the gateway should respond or close the connection")
    }

    #[tokio::test]
    async fn an_endpoint_that_died_is_left_out_and_comes_back() {
        let ((first, first_port), (second, second_port), (front, port)) =
            (listen().await, listen().await, listen().await);
        let endpoints = [first_port, second_port].map(|port| Endpoint::new("127.0.0.1", port));
        let gateway = Gateway::new(endpoints.to_vec(), Duration::from_millis(50));
        tokio::spawn(gateway.run(front));
        answer(first, b"1");
        let dying = answer(second, b"2");
        let mut seen = [ask(port).await, ask(port).await];
        seen.sort();
        assert_eq!(seen, [Some(b'1'), Some(b'2')]);
        dying.abort();
        // The listener closes when the runtime drops its task. After that, only the first endpoint is reachable.
        let gone = async { while TcpStream::connect(("127.0.0.1", second_port)).await.is_ok() {} };
        timeout(Duration::from_secs(20), gone).await.unwrap();
        for _ in 0..4 {
            assert_eq!(ask(port).await, Some(b'1'));
        }
        answer(TcpListener::bind(("127.0.0.1", second_port)).await.unwrap(), b"2");
        let back = async { while ask(port).await != Some(b'2') {} };
        timeout(Duration::from_secs(20), back).await.unwrap();
    }

    #[tokio::test]
    async fn without_an_endpoint_connections_are_closed() {
        let ((closed, closed_port), (front, port)) = (listen().await, listen().await);
        drop(closed);
        let gateway = Gateway::new(vec![Endpoint::new("127.0.0.1", closed_port)], Duration::from_secs(600));
        tokio::spawn(gateway.run(front));
        assert_eq!(ask(port).await, None);
    }

    /// After a rolling restart, the gateway closed every connection until its next retry.
    #[tokio::test]
    async fn inactive_endpoints_are_tried_when_no_active_one_is_reachable() {
        for inactive in [&[0, 1, 2][..], &[1], &[1, 2]] {
            let (member, member_port) = listen().await;
            answer(member, b"1");
            let closed = tokio::net::TcpSocket::new_v4().unwrap();
            closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let closed_port = closed.local_addr().unwrap().port();

            let endpoints =
                [closed_port, member_port, closed_port].map(|port| Endpoint::new("127.0.0.1", port));
            let gateway = Gateway::new(endpoints.to_vec(), Duration::from_secs(600));
            inactive.iter().for_each(|number| gateway.picker.lock().set_active(*number, false));
            let (front, port) = listen().await;
            tokio::spawn(gateway.run(front));

            assert_eq!(ask(port).await, Some(b'1'), "{inactive:?}");
        }
    }
}
