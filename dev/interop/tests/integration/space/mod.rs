//! Tests the size of the database: the backend quota, compaction and defragmentation.

mod compaction;
mod power_failures;
pub mod recovery;
mod settings;
