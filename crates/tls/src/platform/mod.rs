//! What differs between Unix and Windows, where only the client library runs. Both files export the same names.

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod selected;

pub(crate) use selected::*;
