//! Structured logging in zap's format.
//!
//! ```text
//! log::info!("opened backend db", "path" => path, "took" => took);
//! log::info("opened backend db", &[("path", path.into()), ("took", took.into())]);
//! log::named("raft").info("became leader at term 2", &[]);
//! ```
//!
//! The macros evaluate their fields only if the level is enabled. The functions take fields that have already been
//! built.
//!
//! Each process has one logger. Until [`configure`] is called, it writes JSON to stderr at level info. The level can be
//! changed at any time with [`set_level`], and checking it costs one relaxed atomic load. Each record is formatted in a
//! thread-local buffer and then written as a whole line under a mutex. Fields of more than 4 KiB are cut, and
//! passwords in URLs are masked.
//!
//! After [`prefer_plain`] has been called, terminals receive a human-readable format. Other outputs are not affected.
//!
//! [`fatal`] logs a record and exits with status 1, and [`panic`] does the same with status 2. Both are reserved for
//! errors that etcd reports in the same way. For any other error, use [`exit_with_error`].
//!
//! Source: the behaviour of etcd 3.7 `client/pkg/logutil` and zap 1.27.

mod capture;
mod cut;
mod encode;
mod events;
mod file_url;
mod journal;
mod mask;
mod plain;
mod report;
mod rotate;
mod sampler;
mod sink;
mod stream;
mod to_tracing;
mod value;

use std::cell::RefCell;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::Mutex;

use encode::{Caller, Record, write_record};
use sampler::Sampler;
use sink::Sink;
use stream::Priority;

pub use capture::{Capture, Captured};
#[doc(hidden)]
pub use cut::cut;
pub use encode::Format;
#[doc(hidden)]
pub use file_url::path_of as output_path;
pub use report::tls_report;
pub use rotate::Rotation;
pub use sink::OpenSinkError;
pub use stream::flush;
#[doc(hidden)]
pub use to_tracing::default_to_tracing;
pub use types::{Level, ParseLevelError};
pub use value::Value;

/// Records that this process has dropped because an output was full, summed over all outputs.
pub(crate) static DROPPED_RECORDS: AtomicU64 = AtomicU64::new(0);

/// The logging configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The lowest level that is written.
    pub level: Level,
    /// The output format.
    pub format: Format,
    /// The outputs: `default`, `stderr`, `stdout`, `systemd/journal`, file paths or `file:` URLs.
    pub outputs: Vec<String>,
    /// The rotation settings for the log file, or `None` to disable rotation.
    pub rotation: Option<Rotation>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { level: Level::Info, format: Format::Json, outputs: vec!["default".to_owned()], rotation: None }
    }
}

struct Logger {
    format: Format,
    sinks: Mutex<Vec<Sink>>,
    sampler: Sampler,
}

static LEVEL: AtomicU8 = AtomicU8::new(Level::Info as u8);

fn global() -> &'static ArcSwap<Logger> {
    static GLOBAL: OnceLock<ArcSwap<Logger>> = OnceLock::new();
    GLOBAL.get_or_init(|| {
        ArcSwap::from_pointee(Logger {
            format: Format::Json,
            sinks: Mutex::new(vec![Sink::Stream(sink::STDERR.clone())]),
            sampler: Sampler::new(),
        })
    })
}

fn zone() -> &'static TimeZone {
    static ZONE: OnceLock<TimeZone> = OnceLock::new();
    ZONE.get_or_init(TimeZone::system)
}

/// Opens the outputs and applies the settings to the whole process. On error, the previous configuration stays in
/// effect.
pub fn configure(settings: &Settings) -> Result<(), OpenSinkError> {
    let sinks = Sink::open_all(settings)?;
    let logger = Logger { format: settings.format, sinks: Mutex::new(sinks), sampler: Sampler::new() };
    global().store(Arc::new(logger));
    set_level(settings.level);
    to_tracing::disable();
    events::listen();
    Ok(())
}

static PLAIN: AtomicBool = AtomicBool::new(false);

/// Switches to the human-readable format for outputs that are terminals, and resets the output to stderr. Returns
/// whether stderr is a terminal.
pub fn prefer_plain() -> bool {
    PLAIN.store(true, Ordering::Relaxed);
    let stderr = Sink::stderr();
    let is_terminal = matches!(stderr, Sink::Terminal { .. });
    let sinks = Mutex::new(vec![stderr]);
    global().store(Arc::new(Logger { format: Format::Json, sinks, sampler: Sampler::new() }));
    is_terminal
}

fn is_plain() -> bool {
    PLAIN.load(Ordering::Relaxed)
}

/// Sets the lowest level that is written.
pub fn set_level(level: Level) {
    LEVEL.store(level as u8, Ordering::Relaxed);
}

/// Returns the lowest level that is written.
pub fn level() -> Level {
    let level = LEVEL.load(Ordering::Relaxed);
    Level::ALL.into_iter().find(|known| *known as u8 == level).unwrap_or(Level::Info)
}

/// Returns whether records of this level are written. Check this before building expensive fields.
pub fn enabled(level: Level) -> bool {
    level as u8 >= LEVEL.load(Ordering::Relaxed)
}

/// The name and value of a field in a log record.
pub type Field<'f> = (&'f str, Value<'f>);

/// A logger whose name appears in the `logger` field of its records.
#[derive(Clone, Copy, Debug)]
pub struct Named(&'static str);

/// Returns a logger with a name, such as `raft`.
pub const fn named(name: &'static str) -> Named {
    Named(name)
}

const UNNAMED: Named = Named("");

impl Named {
    /// Writes a record of the given level.
    #[track_caller]
    pub fn log(self, level: Level, msg: &str, fields: &[Field<'_>]) {
        if enabled(level) || capture::active() {
            write(level, self.0, Location::caller().into(), msg, fields);
        }
    }

    /// Writes a record at level debug.
    #[track_caller]
    pub fn debug(self, msg: &str, fields: &[Field<'_>]) {
        self.log(Level::Debug, msg, fields);
    }

    /// Writes a record at level info.
    #[track_caller]
    pub fn info(self, msg: &str, fields: &[Field<'_>]) {
        self.log(Level::Info, msg, fields);
    }

    /// Writes a record at level warn.
    #[track_caller]
    pub fn warn(self, msg: &str, fields: &[Field<'_>]) {
        self.log(Level::Warn, msg, fields);
    }

    /// Writes a record at level error.
    #[track_caller]
    pub fn error(self, msg: &str, fields: &[Field<'_>]) {
        self.log(Level::Error, msg, fields);
    }
}

/// Writes a record of the given level.
#[track_caller]
pub fn log(level: Level, msg: &str, fields: &[Field<'_>]) {
    UNNAMED.log(level, msg, fields);
}

/// Writes a record at level debug.
#[track_caller]
pub fn debug(msg: &str, fields: &[Field<'_>]) {
    UNNAMED.log(Level::Debug, msg, fields);
}

/// Writes a record at level info.
#[track_caller]
pub fn info(msg: &str, fields: &[Field<'_>]) {
    UNNAMED.log(Level::Info, msg, fields);
}

/// Writes a record at level warn.
#[track_caller]
pub fn warn(msg: &str, fields: &[Field<'_>]) {
    UNNAMED.log(Level::Warn, msg, fields);
}

/// Writes a record at level error.
#[track_caller]
pub fn error(msg: &str, fields: &[Field<'_>]) {
    UNNAMED.log(Level::Error, msg, fields);
}

/// Writes a record at level error, regardless of the configured level, and exits with status 1. The `exit-status` field
/// marks the record as the reason for the exit.
#[track_caller]
pub fn exit_with_error(msg: &str, error: &str) -> ! {
    exit_with_fields(msg, error, &[])
}

/// Like [`exit_with_error`], with further fields.
#[doc(hidden)]
#[track_caller]
pub fn exit_with_fields<'a>(msg: &str, error: &'a str, more: &[Field<'a>]) -> ! {
    let fields = [&[("error", error.into()), ("exit-status", 1_u64.into())], more].concat();
    write(Level::Error, "", Location::caller().into(), msg, &fields);
    std::process::exit(1)
}

/// Writes a record at level fatal and exits with status 1. Use it only for errors that etcd also logs as fatal, because
/// some start scripts delete the data directory when they see this level.
#[track_caller]
pub fn fatal(msg: &str, fields: &[Field<'_>]) -> ! {
    UNNAMED.log(Level::Fatal, msg, fields);
    std::process::exit(1)
}

/// Writes a record at level panic and exits with status 2.
#[track_caller]
pub fn panic(msg: &str, fields: &[Field<'_>]) -> ! {
    UNNAMED.log(Level::Panic, msg, fields);
    sink::STDERR.write(format!("panic: {msg}\n").as_bytes());
    std::process::exit(2)
}

#[doc(hidden)]
pub fn wanted(level: Level) -> bool {
    enabled(level) || capture::active()
}

/// Writes a record. Its fields are evaluated only if the level is enabled.
#[doc(hidden)]
#[macro_export]
macro_rules! log_record {
    ($level:ident, $msg:expr $(, $key:literal => $value:expr)* $(,)?) => {
        if $crate::log::wanted($crate::log::Level::$level) {
            $crate::log::log($crate::log::Level::$level, $msg, &[$(($key, $crate::log::Value::from($value))),*]);
        }
    };
}

/// Writes a record at level debug: `debug!("message", "key" => value)`.
#[doc(hidden)]
#[macro_export]
macro_rules! log_debug {
    ($($record:tt)*) => { $crate::log_record!(Debug, $($record)*) };
}

/// Writes a record at level info: `info!("message", "key" => value)`.
#[doc(hidden)]
#[macro_export]
macro_rules! log_info {
    ($($record:tt)*) => { $crate::log_record!(Info, $($record)*) };
}

/// Writes a record at level warn: `warn!("message", "key" => value)`.
#[doc(hidden)]
#[macro_export]
macro_rules! log_warn {
    ($($record:tt)*) => { $crate::log_record!(Warn, $($record)*) };
}

/// Writes a record at level error: `error!("message", "key" => value)`.
#[doc(hidden)]
#[macro_export]
macro_rules! log_error {
    ($($record:tt)*) => { $crate::log_record!(Error, $($record)*) };
}

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// A log record that has passed the level check and has not been dropped by sampling. Call [`Admitted::write`] to add
/// its fields and write it.
#[must_use]
#[derive(Debug)]
pub struct Admitted {
    level: Level,
    msg: &'static str,
    time: Timestamp,
}

/// Checks the level and the sampling of repeated records before any fields are built. Returns `None` if the record
/// would be dropped. Use this function for frequent records with expensive fields.
pub fn admit(level: Level, msg: &'static str) -> Option<Admitted> {
    if !wanted(level) {
        return None;
    }
    let time = Timestamp::now();
    (capture::active() || is_admitted(level, msg, time)).then_some(Admitted { level, msg, time })
}

impl Admitted {
    /// Writes the record with these fields.
    #[track_caller]
    pub fn write(self, fields: &[Field<'_>]) {
        let Self { level, msg, time } = self;
        if !capture::take(level, "", msg, fields) {
            let caller = Location::caller().into();
            write_admitted(&Record { level, time, logger: "", caller, msg, fields }, Priority::Normal);
        }
    }
}

/// Writes a record that sampling must not drop. The caller limits how often it does so.
#[doc(hidden)]
#[track_caller]
pub fn unsampled(level: Level, msg: &'static str, fields: &[Field<'_>]) {
    if wanted(level) {
        Admitted { level, msg, time: Timestamp::now() }.write(fields);
    }
}

/// Like [`unsampled`], but a flood of other records does not push this one out of the queue of a slow output.
#[doc(hidden)]
#[track_caller]
pub fn protected(level: Level, msg: &'static str, fields: &[Field<'_>]) {
    if wanted(level) && !capture::take(level, "", msg, fields) {
        let caller = Location::caller().into();
        let record = Record { level, time: Timestamp::now(), logger: "", caller, msg, fields };
        write_admitted(&record, Priority::Protected);
    }
}

fn is_admitted(level: Level, msg: &str, time: Timestamp) -> bool {
    let nanos = i64::try_from(time.as_nanosecond()).unwrap_or(i64::MAX);
    global().load().sampler.admits(level, msg, nanos)
}

fn write(level: Level, logger: &str, caller: Caller<'_>, msg: &str, fields: &[Field<'_>]) {
    let time = Timestamp::now();
    if !capture::take(level, logger, msg, fields) && is_admitted(level, msg, time) {
        write_admitted(&Record { level, time, logger, caller, msg, fields }, Priority::Normal);
    }
}

fn write_admitted(record: &Record<'_>, priority: Priority) {
    let msg = mask::masked_text(record.msg);
    let fields = mask::masked_fields(record.fields);
    let record = &Record { msg: &msg, fields: &fields, ..*record };

    let msg = cut(record.msg, cut::MAX_FIELD_BYTES);
    let fields = cut::bounded_fields(record);
    let record = &Record { msg: &msg, fields: &fields, ..*record };

    if to_tracing::is_enabled() {
        return to_tracing::emit(record);
    }

    let global = global().load();
    thread_local! {
        static LINE: RefCell<String> = const { RefCell::new(String::new()) };
    }
    LINE.with_borrow_mut(|line| {
        line.clear();
        write_record(line, global.format, record, zone());
        for sink in global.sinks.lock().iter_mut() {
            match sink {
                Sink::Terminal(terminal) => terminal.write(record, zone()),
                Sink::Stream(stream) => stream.write_with(line.as_bytes(), priority),
                // Ignore errors, because there is nowhere to report that the log cannot be written.
                _ => _ = sink.write(record.level, record.caller, line.as_bytes()),
            }
            report_lost(sink);
        }
        line.shrink_to(16 << 10);
    });
}

/// Logs the number of dropped records to an output that has started to accept records again.
fn report_lost(sink: &mut Sink) {
    let lost = sink.take_lost();
    if lost == 0 {
        return;
    }
    let line =
        dropped_line("the systemd journal did not accept log records in time; records were dropped", lost);
    // Ignore errors. If the output drops this warning too, the warning is included in the next count of dropped
    // records.
    let _ = sink.write(Level::Warn, Location::caller().into(), line.as_bytes());
}

/// Formats the record that reports `count` dropped records.
fn dropped_line(msg: &str, count: u64) -> String {
    let fields: &[Field<'_>] = &[("records", count.into())];
    let caller = Location::caller().into();
    let record = Record { level: Level::Warn, time: Timestamp::now(), logger: "", caller, msg, fields };
    let mut line = String::new();
    write_record(&mut line, global().load().format, &record, zone());
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn captured_records_do_not_reach_the_sinks() {
        let capture = Capture::start();
        named("raft").debug("tick", &[("term", 2_u64.into())]);
        error!("failed", "error" => "why");
        let records = capture.own_records();
        assert_eq!(records.len(), 2);
        assert_eq!((records[0].level, records[0].logger.as_str()), (Level::Debug, "raft"));
        assert_eq!(records[1].field("error"), Some("\"why\"".to_owned()));
        assert!(capture.contains("tick"));
        assert!(!capture.contains("tock"));
    }

    #[test]
    fn a_record_that_would_not_be_written_is_not_made() {
        let _others = capture::hold();
        let admitted = || (0..500).filter_map(|_| admit(Level::Error, "made for this test alone")).count();
        // The sampler's one-second window resets at most once or twice during this loop.
        assert!((104..=400).contains(&admitted()));
        assert!(admit(Level::Debug, "made for this test alone").is_none());
    }

    #[test]
    fn files_receive_whole_lines() {
        let _serial = Capture::start();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log").to_str().unwrap().to_owned();
        let settings = Settings { outputs: vec![path.clone()], ..Settings::default() };
        let mut sinks = Sink::open_all(&settings).unwrap();
        let mut line = String::new();
        let record = Record {
            level: Level::Warn,
            time: Timestamp::UNIX_EPOCH,
            logger: "",
            caller: Caller { file: "a/b.rs", line: 1 },
            msg: "m",
            fields: &[],
        };
        write_record(&mut line, Format::Json, &record, &TimeZone::UTC);
        sinks[0].write(record.level, record.caller, line.as_bytes()).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(
            text,
            "{\"level\":\"warn\",\"ts\":\"1970-01-01T00:00:00.000000Z\",\"caller\":\"a/b.rs:1\",\"msg\":\"m\"}\n"
        );
    }
}
