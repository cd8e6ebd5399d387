//! Imitates a cloud volume: ext4 with its journal, on a loop device over memory whose writes are throttled.
//!
//! The limits are rules of cgroup version 1 for this device alone. Version 2 cannot throttle the journal's thread.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

const SIZE_BYTES: u64 = 2 << 30;
const BLKIO: &str = "/sys/fs/cgroup/blkio";
/// The baseline of Amazon's gp3 volumes.
const LIMITS: [(&str, u64); 2] =
    [("blkio.throttle.write_bps_device", 125_000_000), ("blkio.throttle.write_iops_device", 3000)];
const SECTOR_BYTES: f64 = 512.0;
/// Removes the rules and the mount when its input is closed, which also happens if this process is killed.
const CLEAN_UP: &str = r#"read -r _; device=$1; shift
for rule; do echo "$device 0" > "$rule"; done
umount --lazy "$0" && rmdir "$0""#;

/// Returns why no volume can be created, if so.
pub(super) fn obstacle() -> Option<String> {
    let is_possible = rustix::process::geteuid().is_root() && Path::new(BLKIO).join(LIMITS[0].0).exists();
    (!is_possible).then(|| "it needs root, and the blkio controller of cgroup version 1".to_owned())
}

/// What volumes have written, including their journals.
#[derive(Clone, Copy, Default)]
pub(super) struct Written {
    pub bytes: f64,
    pub writes: f64,
}

/// A mounted volume, which is discarded on drop.
pub(super) struct Volume {
    pub dir: PathBuf,
    /// The device number, as `major:minor`.
    device: String,
    cleaner: Child,
}

impl Volume {
    pub fn mount(dir: PathBuf) -> anyhow::Result<Self> {
        let rules = rules()?;
        let image = PathBuf::from(format!("/dev/shm/retcd-bench-{}", std::process::id()));
        let file = File::create_new(&image).with_context(|| format!("cannot create {}", image.display()))?;
        let mounted = format_and_mount(&file, &image, &dir);
        fs::remove_file(&image)?;
        mounted?;

        let number = dir.metadata()?.dev();
        let device = format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", CLEAN_UP]).arg(&dir).arg(&device).args(rules.iter().map(|(file, _)| file));
        let volume = Self { dir, device, cleaner: cleaner.stdin(Stdio::piped()).process_group(0).spawn()? };

        touch_all_blocks(&volume.dir).context("each volume needs 2 GiB in /dev/shm")?;
        for (file, limit) in rules {
            fs::write(&file, format!("{} {limit}", volume.device))
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(volume)
    }

    pub fn written(&self) -> anyhow::Result<Written> {
        let text = fs::read_to_string(format!("/sys/dev/block/{}/stat", self.device))?;
        parse_written(&text).context("the statistics of the loop device have an unknown format")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Waiting closes the cleaner's input. The cleaner prints its own errors.
        let _ = self.cleaner.wait();
    }
}

/// Returns the files and values of the limits: for the kernel's threads, and for the servers, which inherit this
/// process's group.
fn rules() -> anyhow::Result<Vec<(PathBuf, u64)>> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    let (_, own) = groups.lines().find_map(|line| line.split_once(":blkio:/")).context("no blkio cgroup")?;
    let of_group = |group| LIMITS.map(|(file, limit)| (Path::new(BLKIO).join(group).join(file), limit));
    Ok([of_group(""), of_group(own)].concat())
}

fn format_and_mount(file: &File, image: &Path, dir: &Path) -> anyhow::Result<()> {
    file.set_len(SIZE_BYTES)?;
    fs::create_dir_all(dir)?;
    run(Command::new("mkfs.ext4")
        .args(["-q", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0"])
        .arg(image))?;
    run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(dir))
}

/// Fills the volume once, so that no server pays for the allocation of its memory.
fn touch_all_blocks(dir: &Path) -> std::io::Result<()> {
    let (path, zeros) = (dir.join("filler"), vec![0; 1 << 20]);
    let mut file = File::create(&path)?;
    loop {
        match file.write_all(&zeros) {
            Err(error) if error.kind() == ErrorKind::StorageFull => break,
            written => written?,
        }
    }

    file.sync_all()?;
    fs::remove_file(path)
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let status = command.status().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed");
    Ok(())
}

/// Parses a block device's `stat` file. Its count of writes includes cache flushes, which carry no data.
fn parse_written(text: &str) -> Option<Written> {
    let field = |number| text.split_ascii_whitespace().nth(number)?.parse::<f64>().ok();
    Some(Written { writes: field(4)?, bytes: field(6)? * SECTOR_BYTES })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_are_converted_to_bytes() {
        let written = parse_written("  91 0 2210 3   17 5 40 12 0 16 15\n").unwrap();
        assert_eq!((written.writes, written.bytes), (17.0, 20_480.0));
        assert!(parse_written("91 0").is_none());
    }
}
