//! Tests quotas on key prefixes.

mod commands;
mod enforcement;
