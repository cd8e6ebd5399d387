//! The implementation for Linux.

mod call_filter;
mod files;
mod openers;
mod process;
mod profiling;
mod socket_table;
mod sockets;
mod splice;
mod threads;

pub use call_filter::*;
pub use files::*;
pub(crate) use openers::*;
pub use process::*;
pub use profiling::*;
pub use socket_table::*;
pub use sockets::*;
pub use splice::*;
pub use threads::*;

/// Compiles the enclosed items only if the Linux implementation of [`crate::platform`] is selected. Tests of behaviour
/// that the fallback lacks use it in place of a `cfg` attribute, which cannot see another crate's features.
#[macro_export]
macro_rules! linux_only {
    ($($item:item)*) => { $($item)* };
}
