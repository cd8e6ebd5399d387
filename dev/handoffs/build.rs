//! Prepares the product's own source files for loom: only their imports change, and their unit tests are left out.
//! Each file gets a second copy with a planted lost wake-up, which shows that its models can fail.

use std::path::PathBuf;

/// A text that must occur in the source, and its replacement.
type Edit = (&'static str, &'static str);

struct Source {
    name: &'static str,
    path: &'static str,
    imports: &'static [Edit],
    planted_bug: Option<Edit>,
}

const SOURCES: &[Source] = &[
    Source {
        name: "mailbox",
        path: "../../crates/server/src/driver/mailbox.rs",
        imports: &[("use std::sync::", "use crate::shims::"), ("use std::time::", "use crate::shims::")],
        planted_bug: Some(("!state.receiver_sleeps || state.receiver_gone", "state.receiver_gone")),
    },
    Source {
        name: "reads",
        path: "../../crates/server/src/driver/reads.rs",
        imports: &[
            ("use std::sync::atomic::", "use loom::sync::atomic::"),
            ("use parking_lot::", "use crate::shims::parking_lot::"),
            ("use member::", "use crate::shims::"),
        ],
        planted_bug: Some(("fence(SeqCst);\n        if self.waits_for_apply", "if self.waits_for_apply")),
    },
    Source {
        name: "revocations",
        path: "../../crates/server/src/driver/revocations.rs",
        imports: &[],
        planted_bug: None,
    },
    Source {
        name: "signal",
        path: "../../crates/api/src/grpc/signal.rs",
        imports: &[
            ("use std::sync::", "use crate::shims::"),
            ("use futures_util::task::AtomicWaker", "use crate::shims::{AtomicWaker, LocalRefCell as _}"),
            ("thread_local!", "crate::shims::const_thread_local!"),
        ],
        planted_bug: Some(("match self.0.raised.swap(false, Ordering::Acquire)", "match false")),
    },
];

fn main() -> std::io::Result<()> {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));

    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", source.path);
        let text = std::fs::read_to_string(source.path)?;
        let product = text.split("#[cfg(test)]").next().unwrap_or_default().replace("//!", "//");

        let real = source.imports.iter().fold(product, |text, edit| apply(source, &text, *edit));
        if let Some(bug) = source.planted_bug {
            std::fs::write(out.join(format!("{}_planted.rs", source.name)), apply(source, &real, bug))?;
        }
        std::fs::write(out.join(format!("{}_real.rs", source.name)), real)?;
    }
    Ok(())
}

/// An edit that no longer applies breaks only the tests, because a build of the whole workspace runs this script too.
fn apply(source: &Source, text: &str, (from, to): Edit) -> String {
    if text.contains(from) {
        return text.replace(from, to);
    }
    let message = format!("{} no longer contains `{from}`: update dev/handoffs/build.rs", source.path);
    format!("{text}\ncompile_error!({message:?});")
}
