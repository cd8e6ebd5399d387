//! Counts rejected TLS handshakes, and tracks when the certificates of connected clients expire.
//!
//! Many clients load their certificate only once, and log nothing when it stops working.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// What the TLS listeners of a server have seen of their clients.
#[derive(Debug, Default)]
pub struct Handshakes {
    rejected: AtomicU64,
    /// The number of open connections with each certificate.
    connections: Mutex<BTreeMap<ClientCertificate, usize>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClientCertificate {
    subject: String,
    not_after: i64,
}

/// Keeps a certificate listed until its connection ends.
pub(super) struct Listed {
    handshakes: Arc<Handshakes>,
    certificate: ClientCertificate,
}

impl Handshakes {
    /// Returns the number of failed handshakes, apart from those of clients that simply closed the connection.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Returns the earliest expiry among the open connections of each subject, in Unix seconds.
    pub fn earliest_expiries(&self) -> BTreeMap<String, i64> {
        let mut earliest = BTreeMap::new();
        for certificate in self.connections.lock().keys() {
            earliest.entry(certificate.subject.clone()).or_insert(certificate.not_after);
        }
        earliest
    }

    pub(super) fn count_rejection(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn list(self: &Arc<Self>, info: tls::CertificateInfo) -> Listed {
        let certificate = ClientCertificate { subject: info.title, not_after: info.not_after };
        *self.connections.lock().entry(certificate.clone()).or_default() += 1;
        Listed { handshakes: self.clone(), certificate }
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        let mut connections = self.handshakes.connections.lock();
        match connections.get_mut(&self.certificate) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = connections.remove(&self.certificate),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_certificate_is_listed_until_its_last_connection_ends() {
        let handshakes = Arc::new(Handshakes::default());
        let connect = |not_after| {
            handshakes.list(tls::CertificateInfo {
                title: "app".into(),
                not_before: 0,
                not_after,
                names: vec![],
            })
        };

        for (connection, earliest) in [(connect(10), 10), (connect(10), 10), (connect(20), 20)] {
            assert_eq!(handshakes.earliest_expiries()["app"], earliest);
            drop(connection);
        }
        assert!(handshakes.earliest_expiries().is_empty());
    }
}
