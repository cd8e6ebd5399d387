//! The items that were added to the API on purpose since the last release.
//!
//! Most of the API belongs to internal crates, whose types are reachable from `server`. A new `pub` method there would
//! be frozen by the next release, although no other program needs it. So each such item must be named in a list. Fields,
//! variants and methods are items of their own.

use std::collections::BTreeSet;

use crate::listing::Listing;
use crate::names::crate_of;

/// The crates that exist for other programs. Their own items need no approval.
const PUBLIC_CRATES: [&str; 2] = ["retcd", "client"];

/// The content of an empty list.
pub const HEADER: &str = "\
# The public items outside `retcd` and `client` that were added on purpose since the last release, one on each line.
# Say in a comment why other programs need them. `tools/check-api --record` empties this list.
";

pub struct Additions {
    items: BTreeSet<String>,
}

impl Additions {
    pub fn parse(text: &str) -> Self {
        let items = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self { items: items.map(str::to_owned).collect() }
    }

    /// Returns the new items that need approval and are not in the list.
    pub fn unlisted<'a>(&self, released: &Listing, current: &'a Listing) -> Vec<&'a str> {
        let mut items = released.new_items(current);
        items.retain(|item| !PUBLIC_CRATES.contains(&crate_of(item)) && !self.items.contains(*item));
        items
    }

    /// Returns the entries that name no new item.
    pub fn obsolete(&self, released: &Listing, current: &Listing) -> Vec<&str> {
        let new_items = released.new_items(current);
        self.items.iter().map(String::as_str).filter(|item| !new_items.contains(item)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(items: &[&str]) -> Listing {
        let mut listing = Listing::default();
        for item in items {
            listing.add(item, "is", ["struct"]);
        }
        listing
    }

    #[test]
    fn only_listed_items_may_be_added_outside_the_public_crates() {
        let released = listing(&["wal::Old"]);
        let current = listing(&[
            "client::A",
            "clients::A",
            "retcd::A",
            "server::A",
            "wal::New",
            "wal::New::f",
            "wal::Old",
        ]);
        let additions = Additions::parse(&format!("{HEADER}\n# A reason.\nwal::New\nwal::Old\nwal::Gone\n"));

        assert_eq!(additions.unlisted(&released, &current), ["clients::A", "server::A", "wal::New::f"]);
        assert_eq!(additions.obsolete(&released, &current), ["wal::Gone", "wal::Old"]);
    }
}
