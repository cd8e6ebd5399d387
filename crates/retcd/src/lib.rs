//! Runs an etcd-compatible member inside a Rust program, and connects to etcd or retcd clusters.
//!
//! - [`start`] takes a [`Config`] and returns a running [`Member`].
//! - [`Client`] is the asynchronous client. The [`client`] module has the rest of its API.
//!
//! `docs/rust/embedding.md` has complete examples. This crate only re-exports: the other crates of the workspace are
//! implementation layers that a program should not need to name.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub use client::{self, Client};
pub use server::config::url::Url;
pub use server::config::{self, Config};
pub use server::embed::{REMOVED, RunError as StartError, Serving as Member, start};
pub use server::{abort_on_panic, log};

#[cfg(doctest)]
#[doc = include_str!("../../../docs/rust/embedding.md")]
struct EmbeddingGuide;
