//! What the commands, the proxy, the server and the operator need beyond the documented API. It may change in any release.

pub mod http1;

pub use tonic::Streaming;

pub use crate::advertised::CREDENTIALS_WITHHELD;
pub use crate::concurrency::election::Election;
pub use crate::concurrency::mutex::Mutex;
pub use crate::connection::{detect_death, dial};
pub use crate::endpoint::{Address, Encryption, Endpoint};
pub use crate::kv::with_prefix;
pub use crate::namespace::Namespace;
pub use crate::watch::{Watch, Watcher, cancel_error, has_reliable_progress, is_progress};
