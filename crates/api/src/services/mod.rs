//! The services of the client API, and the dispatch of gRPC calls to them.
//!
//! Each service is a set of plain async functions that take and return messages. They are generic over the
//! [`Member`](crate::member::Member), and tests can call them directly. The checks that etcd does in its interceptors
//! are in `dispatch::admit`.

pub mod access;
mod audit;
pub mod auth;
pub mod backup;
pub mod cluster;
pub mod concurrency;
mod dispatch;
pub mod health;
mod isolation;
pub mod kv;
pub mod lease;
pub mod maintenance;
pub mod methods;
mod parts;
pub mod passwords;
pub mod prefix_quotas;
pub(crate) mod quarantine;
pub mod reflection;
mod reserving;
mod snapshot;
pub(crate) mod state;
pub mod top;
mod txn_size;
mod validate;
pub mod watch;
mod watch_access;

pub use dispatch::EtcdService;
pub use isolation::Isolation;
pub use passwords::Passwords;
