//! The former names of renamed public items, kept so that code written for earlier releases still compiles.
//!
//! Each one is re-exported, hidden, from the module in which it was released.

use std::time::{Duration, Instant};

use futures_util::Stream;
use types::MemberId;

use crate::driver::mailbox::Sender;
use crate::driver::progress::Progress;
use crate::node::Node;

pub use crate::background as duties;
pub use crate::driver::apply_thread::ServerHooks as Around;
pub use crate::driver::lanes::Timeouts as Patience;
pub use crate::driver::mailbox::RecvError as Nothing;
pub use crate::driver::task_event::TaskEvent as Duty;
pub use crate::joining::restored::{
    PeerQuery as Question, PeerVerdict as Word, StartupGate as Door, combine_verdicts as weigh,
};

impl Door {
    #[doc(hidden)]
    pub fn lets_in(&self) -> bool {
        self.accepts_message()
    }

    #[doc(hidden)]
    pub fn kept_out_for(&self) -> Duration {
        self.dropping_for()
    }
}

impl Question {
    #[doc(hidden)]
    pub fn words(&self, client: &peer::Client) -> impl Stream<Item = Word> {
        self.verdicts(client)
    }
}

impl<T> Sender<T> {
    #[doc(hidden)]
    pub fn is_at_rest(&self) -> bool {
        self.is_idle()
    }
}

impl Node {
    #[doc(hidden)]
    pub async fn hand_leadership_to(&self, to: MemberId) -> Result<(), api::error::Error> {
        self.transfer_leadership_to(to).await
    }

    #[doc(hidden)]
    pub async fn leave_leadership(&self) {
        self.transfer_leadership_before_stop().await;
    }
}

impl Progress {
    #[doc(hidden)]
    pub fn leave_checks_until(&self, time: Instant) {
        self.suspend_checks_until(time);
    }
}
