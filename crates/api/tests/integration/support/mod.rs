//! A client and a member for the tests.

pub mod client;
pub mod member;

pub use client::*;
