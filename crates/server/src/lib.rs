//! The etcd server: startup, the threads of a member, background tasks and listeners. See [`embed`] to run a member.
//!
//! `tests/integration/layers.rs` ranks all modules, and checks that each uses only lower ones. These four make up a
//! member, from the highest to the lowest:
//!
//! | Module | Contents |
//! |---|---|
//! | [`start`] | Creates the others, connects them, and stops them in order |
//! | `background` | The tasks that act on timers and on events from the apply thread |
//! | [`node`] | The handle through which services, peers and tasks make requests |
//! | `driver` | The threads, the queues between them, and the facts that they publish |

#![forbid(unsafe_code)]

mod background;
mod cancellation;
mod driver;
#[warn(missing_docs)]
pub mod embed;
mod joining;
mod lane_index;
mod listeners;
pub mod memory;
pub mod metrics;
pub mod node;
mod observe;
mod old_peers;
mod options;
mod panics;
mod polling;
pub mod preflight;
pub mod repair;
mod security;
pub mod start;
mod startup_gate;
pub mod systemd;
mod tls_check;
mod tls_settings;

pub use api::listen;
pub use background::{compactor, space, versions};
pub use config;
pub use datadir::{bootstrap, eager_purge};
pub use driver::reads;
pub use joining::restored;
pub use panics::abort_on_panic;
pub use telemetry::{log, otlp, profile};
pub use types::error_chain;
