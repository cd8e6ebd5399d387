//! Detects that the member that holds the upload claim (the holder) has failed, from the state of the peer connection.
//! This is faster than waiting for its claim to expire, and costs no request to the object storage.

use std::sync::Arc;
use std::time::Duration;

use types::MemberId;

use crate::Host;
use crate::leader_contact::LeaderContact;

/// How long the connection to the claim holder must be down before that member is considered failed. The delay gives a
/// member that has just started time to connect.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Watches the connection to the member that holds the claim (the right to upload backups).
pub struct HolderLink {
    host: Arc<dyn Host>,
    /// Set while this member has no connection to the holder.
    down: Option<Disconnection>,
    /// Whether a missing connection means that the member holding the upload claim has failed. This is false after
    /// another member has taken the claim from this member, until the two members are connected again.
    is_conclusive: bool,
}

struct Disconnection {
    holder: MemberId,
    noticed_at: Duration,
    /// Shows whether this member has reached a leader since then.
    contact: LeaderContact,
}

impl HolderLink {
    pub fn new(host: Arc<dyn Host>) -> Self {
        Self { host, down: None, is_conclusive: true }
    }

    /// Records that another member took the claim from this member. From now on, a missing connection to the holder is
    /// ignored until the two members have been connected again. Otherwise two members that cannot reach each other
    /// would keep taking the claim from each other.
    pub fn displaced(&mut self) {
        self.down = None;
        self.is_conclusive = false;
    }

    /// Returns whether `holder` is disconnected although this member is in contact with a quorum.
    pub fn is_gone(&mut self, holder: MemberId) -> bool {
        if self.host.is_connected(holder) {
            self.down = None;
            self.is_conclusive = true;
            return false;
        }
        if !self.is_conclusive {
            return false;
        }

        if self.down.as_ref().is_some_and(|down| down.holder != holder) {
            self.down = None;
        }
        let down = self.down.get_or_insert_with(|| Disconnection {
            holder,
            noticed_at: self.host.now(),
            contact: LeaderContact::new(self.host.clone()),
        });
        down.contact.poll();
        down.contact.has_applied_all_before(down.noticed_at + GRACE_PERIOD)
    }
}
