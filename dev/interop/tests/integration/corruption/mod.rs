//! Tests how members detect damaged, missing or diverged data, and how they repair it.

mod hash_checks;
mod missing_files;
pub mod page_checksums;
mod reloaded_quota;
pub mod repair;
mod routine_work;
mod temporary_damage;
