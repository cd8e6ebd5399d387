//! Exit codes and the error type of commands.

use types::error_chain;

/// The operation failed.
pub const ERROR: i32 = 1;
/// The command has a result, but data is missing, doubtful or unverified.
pub const INCOMPLETE: i32 = 2;
/// A flag has an unsupported value.
pub const BAD_FEATURE: i32 = 4;
pub const BAD_ARGUMENTS: i32 = 128;

/// A failed command: its exit code and an optional error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code of the process.
    pub code: i32,
    /// The message, printed to stderr as `Error: <text>`. It is `None` if the error has already been printed.
    pub text: Option<String>,
}

impl Failure {
    /// Creates a failure with this exit code and message.
    pub fn new(code: i32, text: impl ToString) -> Self {
        Self { code, text: Some(text.to_string()) }
    }

    /// Creates a failure with exit code 1.
    pub fn error(text: impl ToString) -> Self {
        Self::new(ERROR, text)
    }

    pub fn arguments(text: impl ToString) -> Self {
        Self::new(BAD_ARGUMENTS, text)
    }
}

macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::error(error_chain(&error))
            }
        }
    )*};
}

from_errors!(
    backend::Error,
    bolt::Error,
    membership::BootstrapError,
    membership::UrlError,
    mvcc::ReadError,
    salvage::Error,
    scratch::Error,
    trial::Error,
    wal::Error,
    wal::snap::Error
);
