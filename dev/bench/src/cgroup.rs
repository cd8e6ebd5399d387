//! Creates temporary cgroups with a memory limit. This needs root, or a delegated cgroup.
//!
//! With cgroup version 1, a new group is a child of this process's group. Version 2 does not allow that, because a group
//! with processes cannot pass a controller to its children. There it is a sibling.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Context;

const MOUNT_POINT: &str = "/sys/fs/cgroup";

/// A cgroup, which is removed on drop. Its processes must have exited by then.
#[derive(Debug)]
pub struct Cgroup {
    dir: PathBuf,
}

impl Cgroup {
    /// Creates a group whose processes may use `limit_bytes` of memory, and no swap space.
    pub fn create(limit_bytes: u64) -> anyhow::Result<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let groups = fs::read_to_string("/proc/self/cgroup").context("this system has no cgroups")?;
        let version_1 = groups.lines().find_map(|line| line.split_once(":memory:/"));
        let (parent, limit_file, swap_file) = match version_1 {
            Some((_, own)) => (
                Path::new(MOUNT_POINT).join("memory").join(own),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            None => {
                let own =
                    groups.lines().find_map(|line| line.strip_prefix("0::/")).context("no memory cgroup")?;
                let parent = Path::new(own).parent().unwrap_or(Path::new(""));
                (Path::new(MOUNT_POINT).join(parent), "memory.max", "memory.swap.max")
            }
        };
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("retcd-bench-{}-{number}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("cannot create the cgroup {}", dir.display()))?;
        let group = Self { dir };
        fs::write(group.dir.join(limit_file), limit_bytes.to_string())
            .context("cannot set the memory limit")?;
        // The file is missing if the kernel does not account for swap space.
        let _ = fs::write(group.dir.join(swap_file), "0");
        Ok(group)
    }

    /// Moves a running process into the group.
    pub fn add(&self, pid: u32) -> anyhow::Result<()> {
        fs::write(self.dir.join("cgroup.procs"), pid.to_string()).context("cannot join the cgroup")
    }

    /// Returns a command that joins the group before it executes `program`, so that the program sees its limit at once.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"echo $$ > "$0" && exec "$@""#])
            .arg(self.dir.join("cgroup.procs"))
            .arg(program);
        command
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("cannot remove the cgroup {}: {error}", self.dir.display());
        }
    }
}
