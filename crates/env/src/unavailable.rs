//! Tells a system call that is not available from one that has failed.

use std::io;

use rustix::io::Errno;

/// Returns whether the error is how a kernel, a file system or a sandbox says that it lacks or forbids a call or a flag.
///
/// A network file system can report a failed write with the same numbers. So after such an error, either do the work in
/// another way that reports its own errors, or make sure that the call has done no I/O.
pub fn is_unavailable(error: &io::Error) -> bool {
    const ERRORS: [Errno; 6] =
        [Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL, Errno::SPIPE, Errno::PERM, Errno::ACCESS];

    Errno::from_io_error(error).is_some_and(|errno| ERRORS.contains(&errno))
}
