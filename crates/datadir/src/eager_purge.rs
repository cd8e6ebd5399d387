//! Makes the allocator return freed memory to the kernel at once while the key index is rebuilt.
//!
//! The rebuild frees its data and allocates it again several times, on different threads. The allocator reuses only a
//! part of the freed memory, and normally keeps the rest for some seconds. The process could then need twice the size
//! of the index, and exceed a memory limit that is sufficient for serving.

use std::sync::OnceLock;

static SWITCH: OnceLock<fn(bool)> = OnceLock::new();

/// Registers the function that turns immediate purging on and off. Only the first call has an effect.
pub fn set_switch(switch: fn(bool)) {
    let _ = SWITCH.set(switch);
}

/// Runs `rebuild` with immediate purging, if a switch is registered.
pub fn during<R>(rebuild: impl FnOnce() -> R) -> R {
    let Some(switch) = SWITCH.get() else { return rebuild() };
    switch(true);
    let result = rebuild();
    switch(false);
    result
}
