//! `/debug/pprof/`: profiles of this process, in the format that `go tool pprof` reads.
//!
//! | page | content |
//! |---|---|
//! | `profile` | a CPU profile, sampled for `?seconds=` (default 30) |
//! | `goroutine` | the current stack of every thread; as text with `?debug=1` |
//! | `heap` | memory use by mapping; as text with allocator statistics with `?debug=1` |
//! | `cmdline`, `symbol` | the same as in Go |
//! | `allocs`, `block`, `mutex`, `threadcreate`, `trace` | status 501, because retcd does not record this data |
//!
//! Profiles have no line numbers, and inlined functions are attributed to their callers. `pprof` can recover both from
//! a binary with debug information.
//!
//! The `pprof` crate is not used, because its default unwinder runs in the signal handler and is not safe there. Here
//! the handler only copies the stack.
//!
//! **Source**: the behaviour of Go's `net/http/pprof`.

mod encode;
mod memory;
mod modules;
mod page;
mod sampler;
mod unwind;

use std::fmt::Write as _;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use crate::secrets;
use encode::Builder;
use sampler::{ProfileError, StackCounts};

pub use page::{DebugPage, DebugRequest};

const PREFIX: &str = "/debug/pprof";
const DEFAULT_SECONDS: u64 = 30;

/// Statistics reported by the memory allocator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocatorFigures {
    /// The number of bytes that the allocator currently has committed.
    pub committed_bytes: u64,
    /// The highest value of `committed_bytes` so far.
    pub peak_committed_bytes: u64,
}

static ALLOCATOR: OnceLock<fn() -> AllocatorFigures> = OnceLock::new();

/// Registers the function that returns the allocator's statistics. Only the first call has an effect.
pub fn set_allocator(figures: fn() -> AllocatorFigures) {
    let _ = ALLOCATOR.set(figures);
}

/// Returns the allocator's statistics, if a function for them has been registered.
pub fn allocator() -> Option<AllocatorFigures> {
    ALLOCATOR.get().map(|figures| figures())
}

/// The name and description of each profile, and whether retcd supports it.
const PAGES: [(&str, &str, bool); 10] = [
    ("allocs", "All past memory allocations. Not supported by retcd", false),
    ("block", "Stack traces of blocked threads. Not supported by retcd", false),
    ("cmdline", "The command line of this process", true),
    ("goroutine", "Current stack traces of all threads. Add debug=1 for text output", true),
    ("heap", "Memory use by mapping. Add debug=1 for text output with allocator statistics", true),
    ("mutex", "Holders of contended locks. Not supported by retcd", false),
    (
        "profile",
        "CPU profile. Set the duration with the seconds parameter (default 30), and open the file with go tool pprof",
        true,
    ),
    ("symbol", "Maps addresses to function names", true),
    ("threadcreate", "Stack traces that created threads. Not supported by retcd", false),
    ("trace", "Execution trace. Not supported by retcd", false),
];

/// Serves a page under `/debug/`, or returns `None` if this module does not handle the path. For a CPU profile, it
/// blocks until the profile is complete or `cancelled` is set.
pub fn answer(request: &DebugRequest, cancelled: &AtomicBool) -> Option<DebugPage> {
    if matches!(request.path.as_str(), "/debug/requests" | "/debug/events") {
        return Some(missing("gRPC request traces", "see the \"request stats\" records in the server log"));
    }
    let name = request.path.strip_prefix(PREFIX)?;
    let parameter = |name: &str| request.query.iter().find(|(key, _)| key == name).map(|(_, value)| &**value);
    let as_text = parameter("debug").is_some_and(|level| !matches!(level, "" | "0"));
    Some(match name {
        "" => DebugPage {
            location: Some(format!("{PREFIX}/")),
            ..DebugPage::text(307, "Temporary Redirect\n".to_owned())
        },
        "/" => index(),
        "/cmdline" => {
            let words: Vec<String> = std::env::args().collect();
            DebugPage::text(200, secrets::shown_words(&words).join("\0"))
        }
        "/profile" => {
            let seconds =
                parameter("seconds").and_then(|text| text.parse().ok()).filter(|seconds| *seconds > 0);
            cpu(Duration::from_secs(seconds.unwrap_or(DEFAULT_SECONDS)), cancelled)
        }
        "/goroutine" => threads(as_text),
        "/heap" => heap(as_text),
        "/symbol" => symbol(&request.raw_query),
        "/allocs" => missing("allocations", "see /debug/pprof/heap for memory use by mapping"),
        "/block" | "/mutex" => {
            missing("lock contention", "see /debug/pprof/goroutine for the current stack of each thread")
        }
        "/threadcreate" => missing("thread creation", "see /debug/pprof/goroutine for the current threads"),
        "/trace" => missing("execution traces", "see /debug/pprof/profile for a CPU profile"),
        _ => DebugPage::text(404, "Unknown profile\n".to_owned()),
    })
}

fn missing(what: &str, instead: &str) -> DebugPage {
    DebugPage::text(501, format!("retcd does not record {what}; {instead}\n"))
}

fn refused(error: &ProfileError) -> DebugPage {
    DebugPage::text(500, format!("{error}\n"))
}

fn file(name: &str, body: Vec<u8>) -> DebugPage {
    DebugPage {
        status: 200,
        content_type: "application/octet-stream",
        disposition: Some(format!("attachment; filename=\"{name}\"")),
        location: None,
        body,
    }
}

fn index() -> DebugPage {
    let mut rows = String::new();
    let mut notes = String::new();
    for (name, note, is_here) in PAGES {
        let query = if matches!(name, "goroutine" | "heap") { "?debug=1" } else { "" };
        let mark = if is_here { "" } else { " (501)" };
        let _ = writeln!(rows, "<tr><td><a href='{name}{query}'>{name}</a>{mark}</td></tr>");
        let _ = writeln!(notes, "<li>{name}: {note}</li>");
    }
    let text = format!(
        "<html>\n<head>\n<title>/debug/pprof/</title>\n</head>\n<body>\n/debug/pprof/\n<br>\n\
         <p>Types of profiles available:</p>\n<table>\n{rows}</table>\n<ul>\n{notes}</ul>\n</body>\n</html>\n"
    );
    DebugPage { content_type: "text/html; charset=utf-8", ..DebugPage::text(200, text) }
}

fn cpu(length: Duration, cancelled: &AtomicBool) -> DebugPage {
    let begun = Instant::now();
    let counts = match sampler::profile(length, cancelled) {
        Ok(counts) => counts,
        Err(error) => return refused(&error),
    };
    let mut builder = Builder::new(&[("samples", "count"), ("cpu", "nanoseconds")], &counts.modules);
    builder.set_timing(begun.elapsed(), sampler::PERIOD, ("cpu", "nanoseconds"));
    if counts.lost > 0 {
        builder.comment(&format!("{} samples were dropped because the sample buffer was full", counts.lost));
    }
    for ((_, stack), count) in &counts.stacks {
        let count = i64::try_from(*count).unwrap_or(i64::MAX);
        let nanos = count.saturating_mul(sampler::PERIOD.as_nanos() as i64);
        builder.stack(stack, vec![count, nanos], &[]);
    }
    file("profile", builder.finish())
}

/// Returns the name of a thread in this process.
fn thread_name(thread: i32) -> String {
    let name = std::fs::read_to_string(format!("/proc/self/task/{thread}/comm")).unwrap_or_default();
    name.trim_end().to_owned()
}

fn threads(as_text: bool) -> DebugPage {
    let counts = match sampler::dump() {
        Ok(counts) => counts,
        Err(error) => return refused(&error),
    };
    if as_text {
        return DebugPage::text(200, stacks_text(&counts));
    }
    let mut builder = Builder::new(&[("thread", "count")], &counts.modules);
    for ((thread, stack), count) in &counts.stacks {
        let name = thread.map(thread_name).unwrap_or_default();
        builder.stack(stack, vec![i64::try_from(*count).unwrap_or(i64::MAX)], &[("thread", &name)]);
    }
    file("goroutine", builder.finish())
}

/// Returns the stacks of the other threads that respond within a second, or the reason why there are none.
pub fn thread_stacks() -> String {
    sampler::dump().map_or_else(|error| format!("no stacks: {error}\n"), |counts| stacks_text(&counts))
}

fn stacks_text(counts: &StackCounts) -> String {
    let mut text = format!("threads: total {}\n", counts.stacks.len());
    for (thread, stack) in counts.stacks.keys() {
        let thread = thread.unwrap_or_default();
        let _ = writeln!(text, "\nthread {thread} [{}]:", thread_name(thread));
        for (depth, address) in stack.iter().enumerate() {
            let instruction = if depth == 0 { *address } else { address - 1 };
            let name = function_at(&counts.modules, instruction);
            let _ = writeln!(text, "#\t{address:#x}\t{}", name.unwrap_or_else(|| "?".to_owned()));
        }
    }
    text
}

fn function_at(modules: &[modules::Module], address: u64) -> Option<String> {
    modules.iter().find(|module| module.has_code_at(address))?.function(address)
}

fn heap(as_text: bool) -> DebugPage {
    let uses = memory::by_mapping();
    if as_text {
        let mut text = String::new();
        if let Some(figures) = allocator() {
            let _ = writeln!(text, "allocator: committed {} bytes", figures.committed_bytes);
            let _ = writeln!(text, "allocator: peak committed {} bytes", figures.peak_committed_bytes);
        }
        let _ = writeln!(text, "{:>14} {:>14}  mapping", "resident", "dirty");
        for (name, entry) in &uses {
            let _ = writeln!(text, "{:>14} {:>14}  {name}", entry.resident_bytes, entry.dirty_bytes);
        }
        return DebugPage::text(200, text);
    }
    let mut builder = Builder::new(&[("dirty_space", "bytes"), ("resident_space", "bytes")], &[]);
    builder.comment("memory use by mapping; retcd does not record individual allocations");
    for (name, entry) in &uses {
        // Put the resident size last, because `pprof` shows the last value of a sample by default.
        let value = [entry.dirty_bytes, entry.resident_bytes];
        builder.named_sample(name, value.map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX)).to_vec());
    }
    file("heap", builder.finish())
}

/// Maps addresses to function names. The query is a list of hexadecimal addresses separated by `+`.
fn symbol(query: &str) -> DebugPage {
    let mut text = "num_symbols: 1\n".to_owned();
    let addresses: Vec<u64> = query
        .split('+')
        .filter_map(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok())
        .filter(|address| *address != 0)
        .collect();
    let modules = if addresses.is_empty() { Vec::new() } else { modules::loaded() };
    for address in addresses {
        if let Some(name) = function_at(&modules, address) {
            let _ = writeln!(text, "{address:#x} {name}");
        }
    }
    DebugPage::text(200, text)
}

#[cfg(test)]
env::linux_only! {
    mod linux_tests;
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn get(path: &str, query: &str) -> DebugPage {
        let request = DebugRequest {
            path: path.to_owned(),
            raw_query: query.to_owned(),
            query: query
                .split('&')
                .filter_map(|pair| pair.split_once('='))
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        };
        answer(&request, &AtomicBool::new(false)).expect("the path should be handled")
    }

    #[test]
    fn unsupported_profiles_return_501() {
        for name in ["allocs", "block", "mutex", "threadcreate", "trace"] {
            let page = get(&format!("/debug/pprof/{name}"), "");
            assert_eq!(page.status, 501);
            assert!(String::from_utf8(page.body).unwrap().starts_with("retcd does not record "));
        }
        assert_eq!(get("/debug/pprof/nothing", "").status, 404);
        assert_eq!(get("/debug/requests", "").status, 501);
        let page = get("/debug/pprof", "");
        assert_eq!((page.status, page.location.as_deref()), (307, Some("/debug/pprof/")));
        assert!(String::from_utf8(get("/debug/pprof/", "").body).unwrap().contains("href='profile'"));
    }
}
