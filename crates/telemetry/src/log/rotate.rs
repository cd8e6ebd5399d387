//! Size-based rotation of a log file.
//!
//! ```text
//! /var/log/etcd.log                                  the current file
//! /var/log/etcd-2026-11-21T08-26-04.870.log          a file that was rotated at this time
//! /var/log/etcd-2026-11-20T19-00-12.003.log.gz       a rotated file that has been compressed
//! ```
//!
//! - A record is never split across files. The file is rotated before the record that would exceed the size limit, and
//!   a record that is larger than the limit gets a file of its own.
//! - Rotated files are compressed and deleted on a separate thread, so logging never waits for that. A crash during
//!   compression leaves the uncompressed file, which is compressed after the next start.
//! - Only files with names of the form above are touched. Other files in the directory are ignored.
//!
//! No library is used, because retcd must recognise and remove the files that etcd has rotated, and accept etcd's
//! settings.
//!
//! **Source**: the file names and rules of `gopkg.in/natefinch/lumberjack.v2`, which etcd uses.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crossbeam_channel::{Sender, bounded};
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

const MEGABYTE: u64 = 1 << 20;
const DEFAULT_MAX_BYTES: u64 = 100 * MEGABYTE;
const COMPRESSED: &str = ".gz";
/// The timestamp in file names, such as `2026-11-21T08-26-04.870`. It makes the names sort chronologically.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const TIME_SHAPE: &[u8] = b"0000-00-00T00-00-00.000";

/// The settings for log rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The file is rotated before it exceeds this size. The default is 100 MiB.
    pub max_bytes: u64,
    /// Rotated files that are older than this many days are deleted. 0 (the default) disables the age limit.
    pub max_age_days: u64,
    /// The maximum number of rotated files to keep. 0 (the default) keeps all of them.
    pub max_backups: usize,
    /// Whether file names use local time instead of UTC.
    pub local_time: bool,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
}

impl Default for Rotation {
    fn default() -> Self {
        Self {
            max_bytes: DEFAULT_MAX_BYTES,
            max_age_days: 0,
            max_backups: 0,
            local_time: false,
            compress: false,
        }
    }
}

impl Rotation {
    /// Parses `--log-rotation-config-json`, whose syntax and types the caller has checked. A setting that is null,
    /// zero or negative gets its default. As in Go, keys are case-insensitive.
    pub fn from_json(json: &str) -> Self {
        let mut rotation = Self::default();
        let object: serde_json::Map<String, serde_json::Value> =
            serde_json::from_str(json).unwrap_or_default();
        for (key, value) in &object {
            let number = value.as_u64().filter(|number| *number > 0);
            match key.to_lowercase().as_str() {
                "maxsize" => {
                    let bytes = number.and_then(|megabytes| megabytes.checked_mul(MEGABYTE));
                    rotation.max_bytes = bytes.unwrap_or(DEFAULT_MAX_BYTES);
                }
                "maxage" => rotation.max_age_days = number.unwrap_or(0),
                "maxbackups" => rotation.max_backups = number.map_or(0, |count| count as usize),
                "localtime" => rotation.local_time = value.as_bool().unwrap_or(false),
                "compress" => rotation.compress = value.as_bool().unwrap_or(false),
                _ => {}
            }
        }
        rotation
    }

    fn zone(&self) -> TimeZone {
        if self.local_time { TimeZone::system() } else { TimeZone::UTC }
    }
}

/// The current log file, and the channel to the thread that cleans up rotated files.
#[derive(Debug)]
pub(super) struct RotatingFile {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    bytes: u64,
    cleanup: Sender<()>,
}

impl RotatingFile {
    /// Opens the file for appending, creating it and its directory if necessary.
    pub fn open(path: &Path, rotation: &Rotation) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        // The channel holds only one cleanup request, because a single cleanup handles all files that were rotated
        // since the previous cleanup.
        let (cleanup, requests) = bounded(1);
        let (owned, rules) = (path.to_owned(), rotation.clone());
        std::thread::Builder::new().name("log-rotation".to_owned()).spawn(move || {
            while requests.recv().is_ok() {
                if let Err(error) = clean_up(&owned, &rules, Timestamp::now()) {
                    super::warn(
                        "failed to compress or delete rotated log files",
                        &[("error", error.to_string().into())],
                    );
                }
            }
        })?;
        let opened = Self { path: path.to_owned(), rotation: rotation.clone(), file, bytes, cleanup };
        opened.request_cleanup();
        Ok(opened)
    }

    fn request_cleanup(&self) {
        let _ = self.cleanup.try_send(());
    }

    pub fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let length = line.len() as u64;
        let is_full = self.bytes > 0 && self.bytes.saturating_add(length) > self.rotation.max_bytes;
        if is_full && self.rotate(Timestamp::now()).is_err() {
            // Rotation failed. Keep writing to the current file, and retry after another `max_bytes`.
            self.bytes = 0;
        }
        self.file.write_all(line)?;
        self.bytes += length;
        Ok(())
    }

    /// Renames the current file and creates a new one with the same mode and owner.
    fn rotate(&mut self, now: Timestamp) -> io::Result<()> {
        let old = self.file.metadata()?;
        match fs::rename(&self.path, self.free_name(now)) {
            // `NotFound` is not an error: another process has already moved or deleted the file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mode = old.permissions().mode() & 0o7777;
        let file = OpenOptions::new().append(true).create(true).mode(mode).open(&self.path)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        // Give the new file the owner of the old one. Ignore errors: the call fails for a process that does not run as
        // root, but such a process normally owned the old file anyway.
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
        self.file = file;
        self.bytes = 0;
        self.request_cleanup();
        Ok(())
    }

    /// Returns an unused name for a rotated file. Two rotations within the same millisecond get different names.
    fn free_name(&self, now: Timestamp) -> PathBuf {
        let (prefix, extension) = parts_of(&self.path);
        let zone = self.rotation.zone();
        (0..1_000)
            .map(|millis| {
                let stamp = stamp(now + SignedDuration::from_millis(millis), &zone);
                self.path.with_file_name(format!("{prefix}{stamp}{extension}"))
            })
            .find(|name| !name.exists() && !compressed_name(name).exists())
            .unwrap_or_else(|| self.path.with_file_name(format!("{prefix}{}{extension}", stamp(now, &zone))))
    }
}

fn stamp(time: Timestamp, zone: &TimeZone) -> String {
    time.to_zoned(zone.clone()).strftime(TIME_FORMAT).to_string()
}

/// Returns the prefix and extension for rotated files, such as `etcd-` and `.log` for `/var/log/etcd.log`.
fn parts_of(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match name.rfind('.') {
        Some(dot) => (format!("{}-", &name[..dot]), name[dot..].to_owned()),
        None => (format!("{name}-"), String::new()),
    }
}

fn compressed_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    name.into()
}

/// A rotated log file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RotatedFile {
    /// The rotation time from the file's name.
    stamp: String,
    is_compressed: bool,
    path: PathBuf,
}

/// Lists the rotated files of a log, newest first.
fn rotated_files(path: &Path) -> io::Result<Vec<RotatedFile>> {
    let (prefix, extension) = parts_of(path);
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let (plain, is_compressed) = match name.strip_suffix(COMPRESSED) {
            Some(plain) => (plain, true),
            None => (name.as_str(), false),
        };
        let stamp = plain.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(&extension));
        if let Some(stamp) = stamp.filter(|stamp| is_stamp(stamp))
            && entry.file_type()?.is_file()
        {
            found.push(RotatedFile { stamp: stamp.to_owned(), is_compressed, path: entry.path() });
        }
    }
    found.sort_unstable_by(|left, right| right.cmp(left));
    Ok(found)
}

fn is_stamp(text: &str) -> bool {
    let fits = |(byte, shape): (u8, &u8)| if *shape == b'0' { byte.is_ascii_digit() } else { byte == *shape };
    text.len() == TIME_SHAPE.len() && text.bytes().zip(TIME_SHAPE).all(fits)
}

/// Deletes rotated files that exceed the age or count limit, and compresses the rest if configured.
fn clean_up(path: &Path, rotation: &Rotation, now: Timestamp) -> io::Result<()> {
    if rotation.max_backups == 0 && rotation.max_age_days == 0 && !rotation.compress {
        return Ok(());
    }
    let age = SignedDuration::from_hours(i64::try_from(rotation.max_age_days).unwrap_or(i64::MAX / 24) * 24);
    // If the cutoff is earlier than the earliest representable time, no file is too old.
    let oldest = now.checked_sub(age).ok().filter(|_| rotation.max_age_days > 0);
    let oldest = oldest.map(|oldest| stamp(oldest, &rotation.zone()));
    let mut kept: Vec<String> = Vec::new();
    let mut plain = Vec::new();
    for old in rotated_files(path)? {
        // An uncompressed file and its compressed copy count as one backup towards `max_backups`.
        if kept.last() != Some(&old.stamp) {
            kept.push(old.stamp.clone());
        }
        let is_too_many = rotation.max_backups > 0 && kept.len() > rotation.max_backups;
        if is_too_many || oldest.as_ref().is_some_and(|oldest| old.stamp < *oldest) {
            match fs::remove_file(&old.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        } else if rotation.compress && !old.is_compressed {
            plain.push(old.path);
        }
    }
    // Compress after deleting, because on a full disk compression needs the space that the deletions free.
    plain.iter().try_for_each(|path| compress(path))
}

/// Replaces a file with its compressed version. The partial output of an interrupted attempt is overwritten.
fn compress(path: &Path) -> io::Result<()> {
    let mut plain = File::open(path)?;
    let metadata = plain.metadata()?;
    let target = compressed_name(path);
    let mode = metadata.permissions().mode() & 0o7777;
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&target)?;
    let _ = fchown(&file, Some(metadata.uid()), Some(metadata.gid()));
    let mut encoder = GzEncoder::new(file, Compression::default());
    let written = io::copy(&mut plain, &mut encoder).and_then(|_| encoder.finish()?.sync_all());
    if let Err(error) = written {
        let _ = fs::remove_file(&target);
        return Err(error);
    }
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn the_flag_is_read_in_any_case() {
        let json =
            r#"{"maxSize": 7, "MaxAge": 3, "maxbackups": 2, "localtime": true, "Compress": true, "x": 1}"#;
        let want = Rotation {
            max_bytes: 7 << 20,
            max_age_days: 3,
            max_backups: 2,
            local_time: true,
            compress: true,
        };
        assert_eq!(Rotation::from_json(json), want);
        assert_eq!(Rotation::from_json(r#"{"maxsize": 0, "maxage": null}"#), Rotation::default());
    }

    #[test]
    fn a_full_file_is_rotated_without_splitting_a_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/etcd.log");
        let rotation = Rotation { max_bytes: 10, ..Rotation::default() };
        let mut file = RotatingFile::open(&path, &rotation).unwrap();
        for line in ["12345\n", "678\n", "a longer one than a file\n", "z\n"] {
            file.write(line.as_bytes()).unwrap();
        }
        let old: Vec<String> =
            rotated_files(&path).unwrap().iter().map(|old| fs::read_to_string(&old.path).unwrap()).collect();
        assert_eq!(old, ["a longer one than a file\n", "12345\n678\n"]);
        assert_eq!(fs::read_to_string(&path).unwrap(), "z\n");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        drop(file);

        let mut again = RotatingFile::open(&path, &rotation).unwrap();
        again.write(b"1234567\n").unwrap();
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            "z\n1234567\n",
            "a restart appends to the existing file"
        );
        again.write(b"x\n").unwrap();
        assert_eq!(rotated_files(&path).unwrap().len(), 3);
    }

    #[test]
    fn old_files_are_counted_aged_and_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let day = 24 * 3600;
        for days in 1..=4 {
            let name = format!("etcd-{}.log", stamp(at(-days * day), &TimeZone::UTC));
            fs::write(dir.path().join(name), format!("{days}")).unwrap();
        }
        for unrelated in ["etcd-2026.log", "etcd.log", "other-2026-11-21T08-26-04.870.log"] {
            fs::write(dir.path().join(unrelated), "s").unwrap();
        }
        let rotation = Rotation { max_age_days: 3, max_backups: 2, compress: true, ..Rotation::default() };
        clean_up(&path, &Rotation::default(), at(60)).unwrap();
        assert_eq!(names(dir.path()).len(), 7);

        clean_up(&path, &Rotation { max_backups: 0, ..rotation.clone() }, at(-60)).unwrap();
        assert_eq!(names(dir.path()).len(), 6, "the fourth is older than three days");
        clean_up(&path, &rotation, at(-60)).unwrap();
        let left = rotated_files(&path).unwrap();
        assert_eq!(left.len(), 2);
        for (old, content) in left.iter().zip(["1", "2"]) {
            assert!(old.is_compressed);
            let mut text = String::new();
            flate2::read::GzDecoder::new(File::open(&old.path).unwrap()).read_to_string(&mut text).unwrap();
            assert_eq!(text, content);
        }
    }

    #[test]
    fn rotations_within_a_millisecond_get_different_names() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let mut file = RotatingFile::open(&path, &Rotation::default()).unwrap();
        for _ in 0..3 {
            file.write(b"x\n").unwrap();
            file.rotate(at(0)).unwrap();
        }
        assert_eq!(rotated_files(&path).unwrap().len(), 3);
    }
}
