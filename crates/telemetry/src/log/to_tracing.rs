//! Sends log records to the `tracing` subscriber of a program that embeds a member.
//!
//! `tracing` needs the names of an event's fields at compile time, so a record's fields become one JSON object.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Level;
use super::encode::{Record, write_fields};

static IS_REQUESTED: AtomicBool = AtomicBool::new(false);
static IS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Sends all records of this process to `tracing`, unless [`configure`](super::configure) is called, before or after.
#[doc(hidden)]
pub fn default_to_tracing() {
    IS_REQUESTED.store(true, Ordering::Relaxed);
}

pub(super) fn disable() {
    IS_DISABLED.store(true, Ordering::Relaxed);
}

pub(super) fn is_enabled() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed) && !IS_DISABLED.load(Ordering::Relaxed)
}

pub(super) fn emit(record: &Record<'_>) {
    let logger = Some(record.logger).filter(|name| !name.is_empty());
    let mut fields = String::new();
    write_fields(&mut fields, record.fields);

    match record.level {
        Level::Debug => tracing::debug!(target: "retcd", logger, %fields, "{}", record.msg),
        Level::Info => tracing::info!(target: "retcd", logger, %fields, "{}", record.msg),
        Level::Warn => tracing::warn!(target: "retcd", logger, %fields, "{}", record.msg),
        _ => tracing::error!(target: "retcd", logger, %fields, "{}", record.msg),
    }
}
