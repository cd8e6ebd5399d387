//! The validity periods of the certificates, CAs and CRLs in use.

use parking_lot::Mutex;
use telemetry::metrics::{Exposition, Families};
use tls::expiry::Validity;

#[derive(Debug, Default)]
pub(crate) struct TlsExpiry(Mutex<Vec<Validity>>);

impl TlsExpiry {
    pub(crate) fn set(&self, periods: Vec<Validity>) {
        *self.0.lock() = periods;
    }

    pub(super) fn print(&self, out: &mut Exposition) {
        for period in self.0.lock().iter() {
            let labels =
                [("file", &*period.file), ("kind", period.kind.name()), ("subject", &*period.subject)];
            for (family, time) in
                [(Families::TLS_NOT_AFTER, period.not_after), (Families::TLS_NOT_BEFORE, period.not_before)]
            {
                out.value(family.name, family.kind, family.help, &labels, time as f64);
            }
        }
    }
}
