//! Prometheus metrics: the metric types, the families that retcd exports, and the text format of Go's client library.
//!
//! No Prometheus library is used, because the output must be that of Go's client, down to the format of numbers.

mod description;
mod families;
pub mod grpc;
pub mod kinds;
mod labelled;
pub mod process;
mod text;

pub use description::Description;
pub use families::Families;
pub use labelled::Labelled;
pub use text::{CONTENT_TYPE, Exposition, Kind};
