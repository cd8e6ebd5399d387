//! Decides how `snapshot save` writes to the path that it is given.
//!
//! A link such as `/dev/stdout` must never be replaced by a rename.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

#[derive(Debug)]
pub enum Target {
    /// A file is written beside the path, and renamed when it is complete.
    NewFile,
    /// The path is a pipe, a socket or a character device.
    Pipe,
    /// The path is a link to standard output, which is this empty file.
    RedirectedOutput(File),
}

struct Streams<'a> {
    input: BorrowedFd<'a>,
    output: BorrowedFd<'a>,
    error: BorrowedFd<'a>,
}

impl Target {
    /// # Errors
    /// The path is a link to a standard stream whose file would not hold a usable snapshot.
    pub fn of(path: &Path) -> Result<Self, String> {
        Self::beside(
            path,
            &Streams {
                input: io::stdin().as_fd(),
                output: io::stdout().as_fd(),
                error: io::stderr().as_fd(),
            },
        )
    }

    fn beside(path: &Path, streams: &Streams<'_>) -> Result<Self, String> {
        let Ok(found) = fs::metadata(path) else { return Ok(Self::NewFile) };
        let kind = found.file_type();
        if kind.is_fifo() || kind.is_char_device() || kind.is_socket() {
            return Ok(Self::Pipe);
        }
        if !path.is_symlink() {
            return Ok(Self::NewFile);
        }

        let refuse = |why| Err(format!("{} {why}", path.display()));
        if duplicate_if_same(streams.error, &found).is_some() {
            return refuse(
                "also receives standard error, which would damage the snapshot: redirect that elsewhere",
            );
        }
        if duplicate_if_same(streams.input, &found).is_some() {
            return refuse("is standard input: specify another file");
        }
        match duplicate_if_same(streams.output, &found) {
            None => Ok(Self::NewFile),
            Some(_) if found.len() > 0 => {
                refuse("is not empty, and a snapshot cannot be appended: redirect it to a new file")
            }
            Some(file) => Ok(Self::RedirectedOutput(file)),
        }
    }
}

/// Returns another handle of `stream` if it is the file that `wanted` describes.
fn duplicate_if_same(stream: BorrowedFd<'_>, wanted: &Metadata) -> Option<File> {
    let file = File::from(stream.try_clone_to_owned().ok()?);
    let found = file.metadata().ok()?;
    (found.dev() == wanted.dev() && found.ino() == wanted.ino()).then_some(file)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    /// Returns the target for `name` in `dir`, if the standard streams are these files. `link` leads to `backup`.
    fn target(dir: &Path, name: &str, streams: [&str; 3]) -> Result<Target, String> {
        let open = |name| File::options().create(true).append(true).open(dir.join(name)).unwrap();
        open("backup");
        std::os::unix::fs::symlink("backup", dir.join("link")).unwrap();

        let [input, output, error] = streams.map(open);
        Target::beside(
            &dir.join(name),
            &Streams { input: input.as_fd(), output: output.as_fd(), error: error.as_fd() },
        )
    }

    /// Regression test: `snapshot save /dev/stdout > backup` replaced the link, and left only a message in the file.
    #[test]
    fn a_link_to_redirected_output_is_written_through() {
        let dir = tempfile::tempdir().unwrap();

        let found = target(dir.path(), "link", ["in", "backup", "log"]);

        let Ok(Target::RedirectedOutput(mut file)) = found else { panic!("{found:?}") };
        file.write_all(b"snapshot").unwrap();
        assert_eq!(fs::read(dir.path().join("backup")).unwrap(), b"snapshot");
    }

    #[test]
    fn a_stream_that_has_other_content_is_refused() {
        for (content, streams, why) in [
            ("", ["in", "backup", "backup"], "standard error"),
            ("", ["in", "out", "backup"], "standard error"),
            ("", ["backup", "out", "log"], "standard input"),
            ("earlier", ["in", "backup", "log"], "is not empty"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("backup"), content).unwrap();

            let error = target(dir.path(), "link", streams).unwrap_err();
            assert!(error.contains(why), "{streams:?}: {error}");
        }
    }

    #[test]
    fn other_paths_are_replaced_when_the_snapshot_is_complete() {
        for (name, output) in [("link", "out"), ("backup", "backup"), ("missing", "out")] {
            let dir = tempfile::tempdir().unwrap();
            assert!(matches!(target(dir.path(), name, ["in", output, "log"]), Ok(Target::NewFile)), "{name}");
        }
    }
}
