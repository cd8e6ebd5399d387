//! Tests the commands and the output of `etcdctl`. Features such as `doctor` and `undo` have their own modules.

mod commands;
mod import;
mod output_formats;
mod output_of_3_5;
mod top;
mod tunnels;
mod usage_errors;
mod watch_mirror_check;
