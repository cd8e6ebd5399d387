//! The settings of continuous backup, which the crate [`backup_agent`] implements.

pub(crate) use backup_agent::Tap;
pub use backup_agent::{Options, Settings, SettingsError};

/// See [`backup_agent::Agent::archived_index`].
pub(crate) type ArchivedIndex = Box<dyn Fn() -> u64 + Send>;
