//! The former names of renamed public items, kept so that existing tests still compile.

pub(crate) mod cluster {
    pub use crate::cluster::{POLL_INTERVAL as LOOK_INTERVAL, WAIT_TIMEOUT as PATIENCE};
}

pub(crate) mod linearizability {
    pub use crate::linearizability::History as Story;
}

pub(crate) mod member {
    pub use crate::member::{START_TIMEOUT as START_PATIENCE, STOP_TIMEOUT as STOP_PATIENCE};
}

pub(crate) mod programs {
    pub use crate::programs::{oracle as yardstick, retcd_binary as ours, upstream_binary as real};
}
