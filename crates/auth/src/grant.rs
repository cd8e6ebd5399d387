//! Lets a client check the result of a grant.
//!
//! A grant normally replaces the role's permission for the same range. If another range begins at the same key, etcd
//! may keep both permissions instead. All members must apply a grant identically, so only a client can report that.

use proto::authpb::Permission;
use proto::authpb::permission::Type;

/// Returns whether `held` has a permission for exactly the range of `granted` that allows something more.
/// The root role is exempt, because its permissions have no effect.
pub fn exceeds_grant(role: &str, held: &[Permission], granted: &Permission) -> bool {
    if role == crate::ROOT || granted.perm_type() == Type::Readwrite {
        return false;
    }

    let mut same_range =
        held.iter().filter(|held| held.key == granted.key && held.range_end == granted.range_end);
    same_range.any(|held| held.perm_type != granted.perm_type)
}
