//! The former names of renamed public items, kept so that code written for earlier releases still compiles.

use crate::scheduler::YieldTimer;

pub mod cache {
    pub use crate::cpu_cache::{ahead, prefetch};
}

pub(crate) mod platform {
    /// Reports that the idle scheduling class is unavailable. A starved thread in it keeps its process from exiting.
    pub fn become_idle() -> bool {
        false
    }
}

pub mod turns {
    pub use crate::scheduler::{
        YieldTimer as Breath, major_page_faults as disk_waits, request_short_slices as shorten,
        restore_default_slices as lengthen, yield_cpu as give_way,
    };
}

impl YieldTimer {
    #[doc(hidden)]
    #[inline]
    pub fn take(&mut self) {
        self.yield_if_due();
    }
}
