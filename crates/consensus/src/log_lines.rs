//! Formats the `raft` crate's log messages and passes them to a callback, which writes them to the server log.

use std::fmt::{self, Write};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use slog::{Drain, KV, Key, Logger, OwnedKVList, Record, Serializer, o};
use types::Level;

/// A callback that receives the level and text of a server log message. As in etcd, the text starts with the member ID.
pub type LogLine = Arc<dyn Fn(Level, &str) + Send + Sync>;

/// Returns a logger for the `raft` crate that passes messages of `level` or higher to `line`.
pub(crate) fn logger(id: u64, level: Level, line: Option<LogLine>) -> Logger {
    match line {
        None => Logger::root(slog::Discard, o!()),
        Some(line) => Logger::root(CallbackDrain { id, level, line: AssertUnwindSafe(line) }, o!()),
    }
}

struct CallbackDrain {
    id: u64,
    level: Level,
    /// Unwind safety: a panic in the callback leaves no state of this crate half updated.
    line: AssertUnwindSafe<LogLine>,
}

impl Drain for CallbackDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), slog::Never> {
        let level = match record.level() {
            slog::Level::Critical | slog::Level::Error => Level::Error,
            slog::Level::Warning => Level::Warn,
            slog::Level::Info => Level::Info,
            slog::Level::Debug | slog::Level::Trace => Level::Debug,
        };
        if level < self.level {
            return Ok(());
        }

        let mut text = LineFormatter { buffer: String::new(), pairs: 0 };
        // Writing to a string cannot fail.
        let _ = write!(text.buffer, "{:x} {}", self.id, record.msg());
        let _ = record.kv().serialize(record, &mut text);
        if text.pairs > 0 {
            text.buffer.push(']');
        }

        (self.line.0)(level, &text.buffer);
        Ok(())
    }
}

struct LineFormatter {
    buffer: String,
    pairs: usize,
}

impl Serializer for LineFormatter {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        let separator = if self.pairs == 0 { " [" } else { ", " };
        self.pairs += 1;
        write!(self.buffer, "{separator}{key}: {value}").map_err(|_| slog::Error::Other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn lines_start_with_the_member_and_end_with_the_values() {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let sink = lines.clone();
        let line: LogLine =
            Arc::new(move |level, text: &str| sink.lock().unwrap().push((level, text.to_owned())));
        let logger = logger(0xabc, Level::Info, Some(line));
        slog::info!(logger, "became follower at term {term}", term = 3; "peers" => 2);
        slog::debug!(logger, "not wanted");
        slog::warn!(logger, "plain");
        let lines = lines.lock().unwrap();
        assert_eq!(lines[0], (Level::Info, "abc became follower at term 3 [peers: 2, term: 3]".to_owned()));
        assert_eq!(lines[1], (Level::Warn, "abc plain".to_owned()));
        assert_eq!(lines.len(), 2);
    }
}
