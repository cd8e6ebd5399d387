//! Real TLS for test nodes, with a self-signed certificate.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use peer::net::{BoxIo, Security};
use tls::{Acceptor, Connector, Settings};

pub struct Tls {
    acceptor: Acceptor,
    connector: Connector,
    /// While a test holds this lock, a new handshake blocks its thread.
    pub gate: Mutex<()>,
    /// The number of handshakes that are waiting for `gate`.
    pub blocked: AtomicUsize,
    _dir: tempfile::TempDir,
}

impl Tls {
    pub fn new() -> Arc<Self> {
        let dir = tempfile::tempdir().unwrap();
        let files = tls::self_signed(dir.path(), &["127.0.0.1:0"], 1).unwrap();
        let settings = Settings {
            cert_file: files.cert_file,
            key_file: files.key_file,
            insecure_skip_verify: true,
            ..Settings::default()
        };

        Arc::new(Self {
            acceptor: Acceptor::new(&settings, &["http/1.1"], Arc::new(|_| {})).unwrap(),
            connector: Connector::new(&settings, &["http/1.1"], Arc::new(|_| {})).unwrap(),
            gate: Mutex::default(),
            blocked: AtomicUsize::new(0),
            _dir: dir,
        })
    }

    fn pass_gate(&self) {
        if self.gate.is_locked() {
            self.blocked.fetch_add(1, Ordering::SeqCst);
            drop(self.gate.lock());
            self.blocked.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Security for Tls {
    fn accept(&self, io: BoxIo, remote: String) -> BoxFuture<'static, Option<BoxIo>> {
        self.pass_gate();
        let acceptor = self.acceptor.clone();
        Box::pin(async move {
            let (stream, _) = acceptor.accept(io, remote.parse().ok()).await.ok()?;
            Some(Box::new(stream) as BoxIo)
        })
    }

    fn connect(&self, io: BoxIo, host: String) -> BoxFuture<'static, io::Result<BoxIo>> {
        self.pass_gate();
        let connector = self.connector.clone();
        Box::pin(async move { Ok(Box::new(connector.connect(io, &host).await?) as BoxIo) })
    }
}
