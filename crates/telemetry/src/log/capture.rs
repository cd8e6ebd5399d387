//! Captures log records so that tests and `etcd preflight` can inspect them.
//!
//! While a [`Capture`] exists, every record of the process goes to it instead of the normal outputs, regardless of its
//! level. Only one capture can be active. A second one waits for the first to be dropped, so that capturing tests do
//! not see each other's records.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

use parking_lot::{Mutex, MutexGuard};

use super::{Field, Level, Value};

static ACTIVE: AtomicBool = AtomicBool::new(false);
static RECORDS: Mutex<Vec<(ThreadId, Captured)>> = Mutex::new(Vec::new());
static TURN: Mutex<()> = Mutex::new(());

/// A captured log record.
#[derive(Clone, Debug, PartialEq)]
pub struct Captured {
    /// The record's level.
    pub level: Level,
    /// The logger's name, or an empty string.
    pub logger: String,
    /// The record's message.
    pub msg: String,
    /// The record's fields, in their original order.
    pub fields: Vec<(String, Value<'static>)>,
}

impl Captured {
    /// Returns the value of a field, formatted as JSON.
    pub fn field(&self, name: &str) -> Option<String> {
        self.fields.iter().find(|(key, _)| key == name).map(|(_, value)| {
            let mut out = String::new();
            super::encode::write_value(&mut out, value, "");
            out
        })
    }
}

/// Captures log records until it is dropped.
pub struct Capture {
    _turn: MutexGuard<'static, ()>,
}

impl Capture {
    /// Starts capturing. Blocks until any other capture has ended.
    pub fn start() -> Self {
        let turn = TURN.lock();
        RECORDS.lock().clear();
        ACTIVE.store(true, Ordering::SeqCst);
        Self { _turn: turn }
    }

    /// Returns the records captured so far.
    pub fn records(&self) -> Vec<Captured> {
        RECORDS.lock().iter().map(|(_, record)| record.clone()).collect()
    }

    /// Returns the records of the calling thread. Under `cargo test`, other tests log at the same time.
    #[doc(hidden)]
    pub fn own_records(&self) -> Vec<Captured> {
        let own = thread::current().id();
        RECORDS.lock().iter().filter(|(thread, _)| *thread == own).map(|(_, record)| record.clone()).collect()
    }

    /// Returns whether a record with exactly this message was captured.
    pub fn contains(&self, msg: &str) -> bool {
        RECORDS.lock().iter().any(|(_, record)| record.msg == msg)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        ACTIVE.store(false, Ordering::SeqCst);
    }
}

/// Blocks other tests from starting a capture until the guard is dropped. Use it in tests that need logging to run with
/// no capture active.
#[cfg(test)]
pub(super) fn hold() -> MutexGuard<'static, ()> {
    TURN.lock()
}

pub(super) fn active() -> bool {
    ACTIVE.load(Ordering::Relaxed)
}

/// Stores the record if a capture is active, and returns whether it did.
pub(super) fn take(level: Level, logger: &str, msg: &str, fields: &[Field<'_>]) -> bool {
    if !active() {
        return false;
    }
    let fields = fields.iter().map(|(key, value)| ((*key).to_owned(), value.clone().into_owned())).collect();
    let record = Captured { level, logger: logger.to_owned(), msg: msg.to_owned(), fields };
    RECORDS.lock().push((thread::current().id(), record));
    true
}
