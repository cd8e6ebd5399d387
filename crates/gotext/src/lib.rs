//! Parses and formats text exactly as Go does.
//!
//! Scripts written for etcd depend on Go's formats in flags, environment variables, error messages, logs and JSON.
//! Inputs such as `0x10`, `1_000`, `T`, `1m30s` and `"\u00ad"` must mean the same in retcd, and parse errors must have
//! the same text. The expected values in the tests were printed by Go 1.26.
//!
//! [`Size`] also accepts more than Go does, for the settings that only retcd has. URLs and protocol-specific formats
//! are not handled here.
//!
//! **Source**: Go's `strconv`, `time` and `encoding/json`; `google.golang.org/protobuf`; `go.uber.org/zap`;
//! `github.com/dustin/go-humanize` 1.0.

#![forbid(unsafe_code)]

pub mod duration;
mod hex;
mod json;
pub mod json_writer;
mod number;
mod plural;
mod quoted;
mod shell;
mod size;
mod typed_size;
pub mod url;

pub use duration::GoDuration;
pub use hex::{hex, hex_escaped};
pub use json::{Escapes, json_string, log_string, write_json_string};
pub use number::{NumberFault, boolean, float, int, parse_bool, parse_int, parse_uint, uint};
pub use plural::counted;
pub use quoted::{is_printable, quote, quote_list, unquote_front};
pub use shell::shell_word;
pub use size::size;
pub use typed_size::Size;
