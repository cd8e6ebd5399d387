//! Small blocking traits for the disk, the clock and randomness, plus hints to the thread scheduler and the CPU cache.
//!
//! Higher layers take these traits as arguments. The same code can therefore run on real files in the server, and in
//! tests on [`sim::SimDisk`], which loses or tears unsynced writes. Async code and sockets belong to the transport and
//! service crates, not here. The exception is [`platform`], which holds every call that only Linux offers.

mod clock;
pub mod cpu_cache;
mod disk;
pub mod disk_space;
pub mod pacing;
pub mod platform;
pub mod read_errors;
pub mod real;
pub mod scheduler;
pub mod sim;
pub mod slow;
pub mod small_file;
pub mod tcp_table;
mod unavailable;
mod uncached;

pub use clock::{Clock, Random, SeededRandom};
pub use disk::{DIRECT_BLOCK_LEN, DirEntry, Disk, File, LockKind, Mapping, OpenMode};
pub use unavailable::is_unavailable;
pub use uncached::{UncachedFile, is_media_error};
