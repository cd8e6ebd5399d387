//! Exit codes and the error type of commands.

/// An RPC or another operation failed.
pub const ERROR: i32 = 1;
/// The client could not be created.
pub const BAD_CONNECTION: i32 = 2;
/// An undo has not brought everything back.
pub const INCOMPLETE: i32 = 2;
/// The input on stdin or in a file is invalid.
pub const INVALID_INPUT: i32 = 3;
/// A flag has an unsupported value.
pub const BAD_FEATURE: i32 = 4;
/// A watch or a snapshot was interrupted.
pub const INTERRUPTED: i32 = 5;
/// An import has found differences, and was told not to write them. No error of etcdctl has this code.
pub const DIFFERENT: i32 = 10;
/// The arguments are invalid.
pub const BAD_ARGUMENTS: i32 = 128;

/// A failed command: its exit code and an optional error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code of the process.
    pub code: i32,
    /// The message, printed to stderr as `Error: <text>`.
    pub text: Option<String>,
}

impl Failure {
    /// Creates a failure with this exit code and message.
    pub fn new(code: i32, text: impl ToString) -> Self {
        Self { code, text: Some(text.to_string()) }
    }

    /// Creates a failure for invalid arguments.
    pub fn arguments(text: impl ToString) -> Self {
        Self::new(BAD_ARGUMENTS, text)
    }

    /// Creates a failure without a message, for an error that has already been printed.
    pub fn silent(code: i32) -> Self {
        Self { code, text: None }
    }
}

/// By default, a failed RPC results in exit code 1.
impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        Self::new(ERROR, error)
    }
}
