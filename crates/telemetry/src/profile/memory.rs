//! The memory use of this process, grouped by mapping.
//!
//! Individual allocations are not tracked, because that would slow down every allocation. The kernel's accounting has
//! exact totals, and distinguishes anonymous memory (heap and thread stacks) from the database file and the binary.
//!
//! **Source**: `proc_pid_smaps(5)`.

use std::collections::BTreeMap;

use procfs_core::FromRead as _;
use procfs_core::process::{MMapPath, MemoryMaps};

/// The memory used by all mappings with the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Use {
    /// The number of bytes that are resident in RAM.
    pub resident_bytes: u64,
    /// The number of resident bytes that are dirty, so that they cannot be reloaded from a file.
    pub dirty_bytes: u64,
}

/// Returns the memory use by mapping name.
pub fn by_mapping() -> BTreeMap<String, Use> {
    MemoryMaps::from_file("/proc/self/smaps").map(sum).unwrap_or_default()
}

fn sum(mappings: MemoryMaps) -> BTreeMap<String, Use> {
    let mut uses: BTreeMap<String, Use> = BTreeMap::new();
    for mapping in mappings {
        let name = match mapping.pathname {
            MMapPath::Path(path) => path.display().to_string(),
            MMapPath::Anonymous => "[anonymous memory: heap and thread stacks]".to_owned(),
            MMapPath::Other(name) => format!("[{name}]"),
            kernel_name => format!("[{kernel_name:?}]").to_lowercase(),
        };

        let bytes = |field: &str| mapping.extension.map.get(field).copied().unwrap_or(0);
        let entry = uses.entry(name).or_default();
        entry.resident_bytes += bytes("Rss");
        entry.dirty_bytes += bytes("Private_Dirty") + bytes("Shared_Dirty");
    }

    uses.retain(|_, entry| entry.resident_bytes > 0);
    uses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_of_a_name_are_summed() {
        let text = "55d0-55d1 r-xp 00000000 08:01 42  /usr/bin/etcd\nRss:  8 kB\nShared_Dirty: 0 kB\n\
                    7f00-7f01 rw-p 00000000 00:00 0 \nRss: 4 kB\nPrivate_Dirty: 4 kB\nVmFlags: rd wr\n\
                    7f02-7f03 rw-p 00000000 00:00 0 \nRss: 12 kB\nPrivate_Dirty: 8 kB\n\
                    7f04-7f05 rw-p 00000000 00:00 0 [vvar]\nRss: 0 kB\n";
        let uses = sum(MemoryMaps::from_read(text.as_bytes()).unwrap());
        assert_eq!(uses.len(), 2);
        assert_eq!(uses["/usr/bin/etcd"], Use { resident_bytes: 8192, dirty_bytes: 0 });
        let anonymous = uses.values().find(|entry| entry.dirty_bytes > 0).unwrap();
        assert_eq!(*anonymous, Use { resident_bytes: 16384, dirty_bytes: 12288 });
    }

    #[test]
    fn mappings_keep_the_name_that_the_kernel_shows() {
        for name in ["[heap]", "[stack]", "[vdso]", "[anon:mimalloc]", "/my data/member/snap/db"] {
            let text = format!("7f00-7f01 rw-p 00000000 00:00 0    {name}\nRss: 4 kB\n");
            assert!(sum(MemoryMaps::from_read(text.as_bytes()).unwrap()).contains_key(name), "{name}");
        }
    }

    #[test]
    fn this_process_has_memory() {
        assert!(by_mapping().values().map(|entry| entry.resident_bytes).sum::<u64>() > 1 << 20);
    }
}
