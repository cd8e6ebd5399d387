//! A proxy in front of the storage server. It can refuse writes while it serves reads, and notes the writes that pass.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use anyhow::Context as _;
use backup::layout::Name;
use interop::member::free_port;

/// An HTTP status, and the error code of S3.
pub type Refusal = (u16, &'static str);

pub struct State {
    pub refusal: Option<Refusal>,
    /// Whether log objects are refused, as a proxy refuses large bodies.
    pub refuses_logs: bool,
    pub last_write: Instant,
    /// The last entry that was sent to the storage.
    pub index: u64,
    /// The revision after that entry, if the name of its object has it.
    pub revision: Option<i64>,
}

#[derive(Clone)]
pub struct Gate {
    /// The value for `--backup-url`.
    pub url: String,
    state: Arc<Mutex<State>>,
}

impl Gate {
    /// Starts a proxy for the loopback endpoint in an archive's URL. Its threads end with the process.
    pub fn start(url: &str) -> anyhow::Result<Self> {
        let (_, endpoint) = url.split_once("endpoint=http://").context("the URL has no endpoint")?;
        let server = endpoint.split(['/', '&']).next().unwrap_or(endpoint).to_owned();
        let listener = TcpListener::bind(("127.0.0.1", free_port()?))?;

        let state = State {
            refusal: None,
            refuses_logs: false,
            last_write: Instant::now(),
            index: 0,
            revision: None,
        };
        let url = url.replace(&server, &listener.local_addr()?.to_string());
        let gate = Self { url, state: Arc::new(Mutex::new(state)) };

        let accepting = gate.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let gate = accepting.clone();
                let server = server.clone();
                std::thread::spawn(move || gate.serve(client, &server));
            }
        });
        Ok(gate)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }

    fn serve(&self, mut client: TcpStream, server: &str) -> io::Result<()> {
        let mut server = TcpStream::connect(server)?;
        let mut responses = server.try_clone()?;
        let mut to_client = client.try_clone()?;
        std::thread::spawn(move || {
            io::copy(&mut responses, &mut to_client).and(to_client.shutdown(Shutdown::Both))
        });

        // A client waits for each response, so a request begins with a read.
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            if let Some((status, code)) = self.admit(&buffer[..length]) {
                let body = format!("<Error><Code>{code}</Code></Error>");
                let head =
                    format!("HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {}", body.len());
                client.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
                io::copy(&mut client, &mut io::sink())?;
                break;
            }
            server.write_all(&buffer[..length])?;
        }
        server.shutdown(Shutdown::Both)
    }

    /// Returns the response to a request that must not pass.
    fn admit(&self, request: &[u8]) -> Option<Refusal> {
        let request = String::from_utf8_lossy(request);
        let path = request.strip_prefix("PUT ").or(request.strip_prefix("POST "))?.split(' ').next()?;
        // The client for GCS encodes the slashes in an object's name.
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        let mut state = self.state();
        if state.refusal.is_some() {
            return state.refusal;
        }

        if state.refuses_logs && path.contains("/log/") {
            return Some((413, "EntityTooLarge"));
        }

        state.last_write = Instant::now();
        if let Some(Name::Log(log)) = path.find("log/").and_then(|start| Name::parse(&path[start..]))
            && log.last > state.index
        {
            state.index = log.last;
            state.revision = log.revision;
        }
        None
    }
}
