//! Counts in retcd's own messages.

use std::fmt::Display;

/// Formats a count with a noun whose plural ends in `s`, such as `1 key` or `2 keys`.
pub fn counted<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let ending = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{ending}")
}
