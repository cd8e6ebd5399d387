//! Public names of earlier releases.

use member::RuleBug;

use crate::Bug;

#[doc(hidden)]
#[allow(non_upper_case_globals)]
impl Bug {
    pub const LeaseExpiresEarly: Self = Self::Rule(RuleBug::LeaseExpiresEarly);
    pub const RenewRevokedLease: Self = Self::Rule(RuleBug::RenewRevokedLease);
    pub const RenewOnOldConfirmation: Self = Self::Rule(RuleBug::RenewOnOldConfirmation);
}
