//! An in-memory disk that simulates crashes, in which unsynced writes may be lost or torn.
//!
//! Run a workload on a [`SimDisk`]. [`SimDisk::fail_after`] injects a power loss or an I/O error at the n-th mutating
//! operation (a write, sync, rename and so on). [`SimDisk::crash`] then returns a state that the disk could have after
//! a reboot. To visit every crash point, try each n up to the [`SimDisk::operations`] count of a run without faults.
//!
//! The model follows the contract of [`crate::Disk`]:
//! - File contents: the seed selects which 512-byte sectors of each unsynced write survive, and whether each unsynced
//!   length change survives.
//! - Directory entries: the first n creations, renames and removals since the last directory sync survive. The seed
//!   selects n.
//! - A crash releases all locks.
//!
//! A disk can also break that contract, as failing hardware does, without returning an error:
//! - [`SimDisk::flip_bit`] and [`SimDisk::overwrite`] damage data that is already stored.
//! - [`SimDisk::corrupt_write`] loses a later write, or stores it at the wrong offset.
//! - [`SimDisk::ignore_syncs`] reports fsyncs as successful without making anything durable.
//!
//! [`SimDisk::fail_reads`] simulates a bad sector. There is no page cache in this model: damage is visible at once, as
//! if the kernel had evicted the file.
//!
//! Each file reserves [`FILE_CAPACITY`] bytes of address space so that it can be mapped. Only the pages that are
//! accessed use memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use rustix::mm::{MapFlags, ProtFlags};

use crate::{DIRECT_BLOCK_LEN, DirEntry, Disk, File, LockKind, Mapping, OpenMode, Random, SeededRandom};

/// The maximum length of a simulated file in bytes.
pub(crate) const FILE_CAPACITY: usize = 1 << 30;
const SECTOR: u64 = 512;

/// The fault to inject when the operation counter reaches the value given to [`SimDisk::fail_after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The power fails, so this operation and all later ones fail. The interrupted operation may be partly on disk
    /// after [`SimDisk::crash`].
    PowerLoss,
    /// Only this operation fails. It returns an I/O error and has no effect.
    OneError,
    /// From this operation on, every operation that needs space fails with "no space left on device".
    DiskFull,
}

/// What happens to the write that [`SimDisk::corrupt_write`] selects. The write reports success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFault {
    /// The file keeps its old contents.
    Lost,
    /// The file keeps its old contents there, and the bytes are stored at this offset instead, as far as they fit.
    Misplaced(u64),
}

/// Selects which unsynced changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survival {
    /// All unsynced changes are lost.
    Nothing,
    /// All unsynced changes survive, as if the kernel had already written them back.
    Everything,
    /// A random subset of sectors survives, selected by this seed.
    Random(u64),
}

/// A simulated disk. Clones share the same state.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
struct DiskState {
    /// The directory entries that callers currently see.
    live: BTreeMap<PathBuf, Node>,
    /// The directory entries that are guaranteed to survive a crash.
    durable: BTreeMap<PathBuf, Node>,
    /// The changes to directory entries since their directories were last synced, oldest first.
    unsynced_names: Vec<NameChange>,
    operations: u64,
    plan: Option<(u64, Fault)>,
    powered_off: bool,
    /// The number of mapped bytes that are locked in memory. It cannot exceed `lock_limit`, if a limit is set.
    locked_bytes: usize,
    lock_limit: Option<usize>,
    /// Fsyncs of the files at or under this path have no effect.
    ignored_syncs: Option<PathBuf>,
}

#[derive(Clone)]
enum Node {
    Directory,
    File(Arc<Inode>),
}

#[derive(Clone)]
enum NameChange {
    Set(PathBuf, Node),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl NameChange {
    fn directories(&self) -> [Option<&Path>; 2] {
        match self {
            Self::Set(path, _) | Self::Remove(path) => [path.parent(), None],
            Self::Rename(from, to) => [from.parent(), to.parent()],
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, Node>) {
        match self {
            Self::Set(path, node) => {
                names.insert(path.clone(), node.clone());
            }
            Self::Remove(path) => names.retain(|name, _| !name.starts_with(path)),
            Self::Rename(from, to) => {
                names.retain(|name, _| !name.starts_with(to));
                let moved: Vec<_> = names.keys().filter(|name| name.starts_with(from)).cloned().collect();
                for name in moved {
                    if let (Some(node), Ok(rest)) = (names.remove(&name), name.strip_prefix(from)) {
                        let target = if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) };
                        names.insert(target, node);
                    }
                }
            }
        }
    }
}

struct Inode {
    content: Mutex<Content>,
    lock: Mutex<LockState>,
}

#[derive(Default)]
struct LockState {
    exclusive: bool,
    shared: usize,
}

/// The current contents of a file, plus an undo log from which the contents at the last sync can be reconstructed.
struct Content {
    live: Arc<Area>,
    len: u64,
    durable_len: u64,
    unsynced: Vec<ContentChange>,
    /// A scheduled fault, and the number of writes that succeed before it.
    write_fault: Option<(u64, WriteFault)>,
    /// The bytes that cannot be read.
    unreadable: Range<u64>,
}

/// A change to a file's contents that has not been synced yet. `before` holds the bytes that the change replaced. If
/// `before` is shorter than the changed range, the rest of the range held zeros.
#[derive(Clone)]
enum ContentChange {
    Write { offset: u64, len: usize, before: Vec<u8> },
    Length { len: u64, before: Vec<u8> },
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of mutating operations so far: writes, syncs, length changes and directory changes.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Schedules a fault at mutating operation number `operation`. The first operation on the disk is number 1.
    pub fn fail_after(&self, operation: u64, fault: Fault) {
        self.state.lock().plan = Some((operation, fault));
    }

    /// Cancels the scheduled fault. This restores the power, and a full disk has free space again.
    pub fn clear_fault(&self) {
        let mut state = self.state.lock();
        state.plan = None;
        state.powered_off = false;
    }

    /// Limits the number of mapped bytes that can be locked in memory.
    pub fn limit_locked_bytes(&self, bytes: usize) {
        self.state.lock().lock_limit = Some(bytes);
    }

    /// Returns the number of mapped bytes that are locked in memory.
    pub fn locked_bytes(&self) -> usize {
        self.state.lock().locked_bytes
    }

    /// Returns a copy of the disk as it would be after a crash at this moment. `self` is unchanged.
    pub fn crash(&self, survival: Survival) -> SimDisk {
        let mut random = SeededRandom::new(match survival {
            Survival::Random(seed) => seed,
            _ => 0,
        });
        let state = self.state.lock();
        let mut names = state.durable.clone();
        let kept = match survival {
            Survival::Nothing => 0,
            Survival::Everything => state.unsynced_names.len(),
            Survival::Random(_) => random.below(state.unsynced_names.len() as u64 + 1) as usize,
        };
        for change in &state.unsynced_names[..kept] {
            change.apply(&mut names);
        }
        let mut copies: BTreeMap<*const Inode, Arc<Inode>> = BTreeMap::new();
        for node in names.values_mut() {
            if let Node::File(inode) = node {
                let copy = copies
                    .entry(Arc::as_ptr(inode))
                    .or_insert_with(|| Arc::new(inode.after_crash(survival, &mut random)));
                *inode = copy.clone();
            }
        }
        let state = DiskState { live: names.clone(), durable: names, ..DiskState::default() };
        SimDisk { state: Arc::new(Mutex::new(state)) }
    }

    /// Flips one bit of a file, in both its current and its durable contents.
    ///
    /// # Panics
    /// If the file does not exist or `offset` is past its end.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) {
        self.inode(path).content.lock().damage(offset, |byte| byte ^ (1 << bit));
    }

    /// Replaces bytes of a file, in both its current and its durable contents.
    ///
    /// # Panics
    /// If the file does not exist or the bytes extend past its end.
    pub fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) {
        let inode = self.inode(path);
        let mut content = inode.content.lock();
        (offset..).zip(bytes).for_each(|(at, byte)| content.damage(at, |_| *byte));
    }

    /// Schedules a fault for one write to a file, after `skipped` more writes to it have succeeded. A crash cancels it.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn corrupt_write(&self, path: &Path, skipped: u64, fault: WriteFault) {
        self.inode(path).content.lock().write_fault = Some((skipped, fault));
    }

    /// Makes every read of a file that overlaps `range` fail with `EIO`, until the next crash. Reads through a mapping
    /// are not affected, because a real one would end the process with `SIGBUS`.
    ///
    /// # Panics
    /// If the file does not exist.
    pub fn fail_reads(&self, path: &Path, range: Range<u64>) {
        self.inode(path).content.lock().unreadable = range;
    }

    /// Makes fsyncs of the files at or under `path` succeed without making their contents durable, like a disk with a
    /// volatile write cache. This lasts until the next crash, or until a call with `None`.
    pub fn ignore_syncs(&self, path: Option<&Path>) {
        self.state.lock().ignored_syncs = path.map(Path::to_owned);
    }

    fn inode(&self, path: &Path) -> Arc<Inode> {
        match self.state.lock().live.get(path) {
            Some(Node::File(inode)) => inode.clone(),
            _ => panic!("no file {}", path.display()),
        }
    }

    /// Counts a mutating operation, and injects the scheduled fault if it is due.
    fn begin(&self, needs_space: bool) -> io::Result<MutexGuard<'_, DiskState>> {
        let mut state = self.state.lock();
        if state.powered_off {
            return Err(io::Error::other("simulated power loss"));
        }
        state.operations += 1;
        match state.plan {
            Some((at, fault)) if state.operations >= at => match fault {
                Fault::PowerLoss => {
                    state.powered_off = true;
                    Err(io::Error::other("simulated power loss"))
                }
                Fault::OneError => {
                    state.plan = None;
                    Err(io::Error::other("simulated input/output error"))
                }
                Fault::DiskFull if needs_space => Err(io::Error::from(io::ErrorKind::StorageFull)),
                Fault::DiskFull => Ok(state),
            },
            _ => Ok(state),
        }
    }

    fn change_names(&self, state: &mut DiskState, change: NameChange) {
        change.apply(&mut state.live);
        state.unsynced_names.push(change);
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let existing = self.state.lock().live.get(path).cloned();
        let writable = mode != OpenMode::Read;
        let inode = match (existing, mode) {
            (Some(Node::Directory), _) => return Err(io::Error::from(io::ErrorKind::IsADirectory)),
            (Some(Node::File(_)), OpenMode::CreateNew(_)) => {
                return Err(io::Error::from(io::ErrorKind::AlreadyExists));
            }
            (Some(Node::File(inode)), _) => inode,
            (None, OpenMode::Read | OpenMode::ReadWrite) => return Err(not_found(path)),
            (None, _) => {
                let mut state = self.begin(true)?;
                let parent = self.parent_of(path);
                if parent != Path::new(".") && !matches!(state.live.get(&parent), Some(Node::Directory)) {
                    return Err(not_found(&parent));
                }
                let inode = Arc::new(Inode::new()?);
                self.change_names(&mut state, NameChange::Set(path.to_owned(), Node::File(inode.clone())));
                inode
            }
        };
        let file = SimFile {
            disk: self.clone(),
            inode,
            writable,
            held: Mutex::new(None),
            direct: AtomicBool::new(false),
        };
        if matches!(mode, OpenMode::Truncate(_)) && file.len()? > 0 {
            file.set_len(0)?;
        }
        Ok(Arc::new(file))
    }

    fn create_dir_all(&self, path: &Path, _permissions: u32) -> io::Result<()> {
        let mut missing: Vec<&Path> = Vec::new();
        {
            let state = self.state.lock();
            for ancestor in path.ancestors().filter(|ancestor| !ancestor.as_os_str().is_empty()) {
                match state.live.get(ancestor) {
                    Some(Node::Directory) => break,
                    Some(Node::File(_)) => return Err(io::Error::from(io::ErrorKind::NotADirectory)),
                    None => missing.push(ancestor),
                }
            }
        }
        for directory in missing.into_iter().rev() {
            let mut state = self.begin(true)?;
            self.change_names(&mut state, NameChange::Set(directory.to_owned(), Node::Directory));
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin(false)?;
        if !state.live.contains_key(from) {
            return Err(not_found(from));
        }
        self.change_names(&mut state, NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(false)?;
        match state.live.get(path) {
            Some(Node::File(_)) => self.change_names(&mut state, NameChange::Remove(path.to_owned())),
            Some(Node::Directory) => return Err(io::Error::from(io::ErrorKind::IsADirectory)),
            None => return Err(not_found(path)),
        }
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(false)?;
        if !state.live.contains_key(path) {
            return Err(not_found(path));
        }
        self.change_names(&mut state, NameChange::Remove(path.to_owned()));
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state.lock();
        if path != Path::new(".") && !matches!(state.live.get(path), Some(Node::Directory)) {
            return Err(not_found(path));
        }
        let mut entries = Vec::new();
        for (name, node) in state.live.iter().filter(|(name, _)| self.parent_of(name) == path) {
            let (is_dir, len) = match node {
                Node::Directory => (true, 0),
                Node::File(inode) => (false, inode.content.lock().len),
            };
            let name = name.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            entries.push(DirEntry { name, is_dir, len });
        }
        entries.sort();
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(path == Path::new(".") || self.state.lock().live.contains_key(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(false)?;
        // A journalling file system commits directory changes in order. Syncing this directory therefore also makes
        // earlier changes in other directories durable, up to the last change in this directory.
        let touches = |change: &NameChange| {
            change.directories().into_iter().flatten().any(|directory| {
                directory == path || (directory.as_os_str().is_empty() && path == Path::new("."))
            })
        };
        if let Some(last) = state.unsynced_names.iter().rposition(touches) {
            let changes: Vec<_> = state.unsynced_names.drain(..=last).collect();
            for change in changes {
                change.apply(&mut state.durable);
            }
        }
        Ok(())
    }
}

impl Inode {
    fn new() -> io::Result<Self> {
        let content = Content::new(Area::new()?, 0);
        Ok(Self { content: Mutex::new(content), lock: Mutex::new(LockState::default()) })
    }

    fn after_crash(&self, survival: Survival, random: &mut SeededRandom) -> Inode {
        let content = self.content.lock();
        let area = Area::new().expect("address space for a simulated file");
        area.copy_from(&content.live, content.live.used.load(Relaxed));
        let mut changes = content.unsynced.clone();
        // Undo the unsynced changes to get the durable contents. Undoing a write stores the written bytes in its
        // `before` field, so that the loop below can replay the parts that survive the crash.
        for change in changes.iter_mut().rev() {
            match change {
                ContentChange::Write { offset, len, before } => {
                    let written = area.take(*offset as usize, *len);
                    area.write(*offset as usize, before);
                    area.zero(*offset as usize + before.len(), *len - before.len());
                    *before = written;
                }
                ContentChange::Length { len, before } => area.write(*len as usize, before),
            }
        }
        let mut len = content.durable_len;
        for change in &changes {
            let all = match survival {
                Survival::Nothing => continue,
                Survival::Everything => true,
                Survival::Random(_) => false,
            };
            match change {
                ContentChange::Length { len: new, .. } => {
                    if all || random.below(2) == 0 {
                        if *new < len {
                            area.zero(*new as usize, (len - new) as usize);
                        }
                        len = *new;
                    }
                }
                ContentChange::Write { offset, before: bytes, .. } => {
                    let mut position = 0;
                    while position < bytes.len() {
                        let at = offset + position as u64;
                        let rest = (SECTOR - at % SECTOR) as usize;
                        let end = (position + rest).min(bytes.len());
                        if all || random.below(2) == 0 {
                            area.write(at as usize, &bytes[position..end]);
                            len = len.max(at + (end - position) as u64);
                        }
                        position = end;
                    }
                }
            }
        }
        let content = Content::new(area, len);
        Inode { content: Mutex::new(content), lock: Mutex::new(LockState::default()) }
    }
}

impl Content {
    fn new(area: Area, len: u64) -> Self {
        let live = Arc::new(area);
        Self { live, len, durable_len: len, unsynced: Vec::new(), write_fault: None, unreadable: 0..0 }
    }

    /// Changes one byte in both the current and the durable contents.
    fn damage(&mut self, offset: u64, change: impl Fn(u8) -> u8) {
        assert!(offset < self.len, "byte {offset} is past the end of the file");
        let byte = self.live.take(offset as usize, 1)[0];
        self.live.write(offset as usize, &[change(byte)]);
        // Also change the contents that would survive a crash. If unsynced changes have overwritten this byte, the
        // oldest of those changes holds the old value in its `before` field.
        let kept = self.unsynced.iter_mut().find_map(|change| match change {
            ContentChange::Write { offset: start, before, .. }
            | ContentChange::Length { len: start, before } => {
                before.get_mut(offset.checked_sub(*start)? as usize)
            }
        });
        kept.into_iter().for_each(|byte| *byte = change(*byte));
    }

    /// Writes bytes, or injects the scheduled fault if it is due.
    fn write(&mut self, offset: u64, bytes: &[u8]) {
        match self.write_fault.take() {
            Some((0, fault)) => {
                // The file system has recorded the new length, whatever the disk does with the data.
                let end = offset + bytes.len() as u64;
                if end > self.len {
                    self.set_len(end);
                }
                if let WriteFault::Misplaced(at) = fault
                    && at < self.len
                {
                    self.store(at, &bytes[..bytes.len().min((self.len - at) as usize)]);
                }
            }
            later => {
                self.write_fault = later.map(|(skipped, fault)| (skipped - 1, fault));
                self.store(offset, bytes);
            }
        }
    }

    fn store(&mut self, offset: u64, bytes: &[u8]) {
        let before = self.live.written(offset as usize, bytes.len());
        self.unsynced.push(ContentChange::Write { offset, len: bytes.len(), before });
        self.live.write(offset as usize, bytes);
        self.len = self.len.max(offset + bytes.len() as u64);
    }

    fn set_len(&mut self, len: u64) {
        let cut_off = self.len.saturating_sub(len) as usize;
        self.unsynced.push(ContentChange::Length { len, before: self.live.written(len as usize, cut_off) });
        self.live.zero(len as usize, cut_off);
        self.len = len;
    }

    fn sync(&mut self) {
        self.unsynced.clear();
        self.durable_len = self.len;
    }
}

struct SimFile {
    disk: SimDisk,
    inode: Arc<Inode>,
    writable: bool,
    held: Mutex<Option<LockKind>>,
    /// Whether writes must have the alignment that [`File::avoid_cache`] requires.
    direct: AtomicBool,
}

impl SimFile {
    /// Counts an operation and applies it. A write that a power loss interrupts is also applied, because it may have
    /// partly reached the disk.
    fn change(&self, needs_space: bool, apply: impl FnOnce(&mut Content)) -> io::Result<()> {
        if !self.writable {
            return Err(io::Error::from(io::ErrorKind::PermissionDenied));
        }
        let was_on = !self.disk.state.lock().powered_off;
        let result = self.disk.begin(needs_space).map(drop);
        let interrupted = was_on && result.is_err() && self.disk.state.lock().powered_off;
        if result.is_ok() || interrupted {
            apply(&mut self.inode.content.lock());
        }
        result
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = self.inode.content.lock();
        let count = (content.len.saturating_sub(offset)).min(buffer.len() as u64) as usize;
        if offset.max(content.unreadable.start) < (offset + count as u64).min(content.unreadable.end) {
            return Err(rustix::io::Errno::IO.into());
        }
        content.live.read(offset as usize, &mut buffer[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let aligned = |value: u64| value.is_multiple_of(DIRECT_BLOCK_LEN);
        if self.direct.load(Relaxed)
            && !(aligned(offset) && aligned(bytes.len() as u64) && aligned(bytes.as_ptr().addr() as u64))
        {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        if offset + bytes.len() as u64 > FILE_CAPACITY as u64 {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge));
        }
        self.change(true, |content| content.write(offset, bytes))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.inode.content.lock().len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if len > FILE_CAPACITY as u64 {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge));
        }
        let grows = len > self.len()?;
        self.change(grows, |content| content.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if self.len()? >= len { Ok(()) } else { self.set_len(len) }
    }

    fn write_out(&self) -> io::Result<()> {
        self.disk.begin(false).map(drop)
    }

    fn sync_data(&self) -> io::Result<()> {
        let state = self.disk.begin(false)?;
        let is_this_file = |node: &Node| matches!(node, Node::File(inode) if Arc::ptr_eq(inode, &self.inode));
        let is_ignored = state.ignored_syncs.as_ref().is_some_and(|under| {
            state.live.iter().any(|(path, node)| path.starts_with(under) && is_this_file(node))
        });
        drop(state);
        if !is_ignored {
            self.inode.content.lock().sync();
        }
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn avoid_cache(&self) {
        self.direct.store(true, Relaxed);
    }

    fn try_lock(&self, kind: LockKind) -> io::Result<bool> {
        let mut held = self.held.lock();
        if held.is_some() {
            return Ok(true);
        }
        let mut lock = self.inode.lock.lock();
        let free = match kind {
            LockKind::FlockShared => !lock.exclusive,
            _ => !lock.exclusive && lock.shared == 0,
        };
        if free {
            match kind {
                LockKind::FlockShared => lock.shared += 1,
                _ => lock.exclusive = true,
            }
            *held = Some(kind);
        }
        Ok(free)
    }

    fn is_at(&self, path: &Path) -> io::Result<bool> {
        let state = self.disk.state.lock();
        Ok(matches!(state.live.get(path), Some(Node::File(inode)) if Arc::ptr_eq(inode, &self.inode)))
    }

    fn has_name(&self) -> bool {
        let is_this_file = |node: &Node| matches!(node, Node::File(inode) if Arc::ptr_eq(inode, &self.inode));
        self.disk.state.lock().live.values().any(is_this_file)
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        let live = self.inode.content.lock().live.clone();
        let len = len.min(FILE_CAPACITY);
        Ok(Arc::new(SimMapping { area: live, len, disk: self.disk.clone(), locked: Mutex::default() }))
    }

    fn is_open_elsewhere(&self) -> Option<bool> {
        Some(false)
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        if let Some(kind) = *self.held.lock() {
            let mut lock = self.inode.lock.lock();
            match kind {
                LockKind::FlockShared => lock.shared -= 1,
                _ => lock.exclusive = false,
            }
        }
    }
}

struct SimMapping {
    area: Arc<Area>,
    len: usize,
    disk: SimDisk,
    locked: Mutex<usize>,
}

impl Drop for SimMapping {
    fn drop(&mut self) {
        self.unlock();
    }
}

impl Mapping for SimMapping {
    fn len(&self) -> usize {
        self.len
    }

    unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        assert!(offset.checked_add(len).is_some_and(|end| end <= self.len), "slice outside the map");
        // SAFETY: the range is inside the area, and the caller guarantees that it is not written while the slice is
        // alive.
        unsafe { std::slice::from_raw_parts(self.area.start.as_ptr().add(offset), len) }
    }

    fn release_resident(&self) {}

    fn will_need(&self, _: usize, _: usize) {}

    fn lock(&self, len: usize) -> io::Result<()> {
        let (mut locked, mut state) = (self.locked.lock(), self.disk.state.lock());
        let bytes = state.locked_bytes - *locked + len;
        if state.lock_limit.is_some_and(|limit| bytes > limit) {
            return Err(io::Error::from(io::ErrorKind::OutOfMemory));
        }
        (*locked, state.locked_bytes) = (len, bytes);
        Ok(())
    }

    fn extend_lock(&self, locked: usize, len: usize) -> io::Result<()> {
        assert!(locked <= *self.locked.lock(), "a part of the file would stay unlocked");
        self.lock(len)
    }

    fn unlock(&self) {
        self.disk.state.lock().locked_bytes -= std::mem::take(&mut *self.locked.lock());
    }
}

/// The memory that holds a simulated file: `FILE_CAPACITY` bytes of zeroed address space. Like a real file, it can be
/// written through a shared reference. The file's `Mutex` serialises all accesses, except reads through a [`Mapping`].
struct Area {
    start: NonNull<u8>,
    /// The offset just past the last byte that was ever written. All bytes from this offset on are zero.
    used: AtomicUsize,
}

// SAFETY: the area is plain memory that this value owns, and access is synchronised as described on `Area`.
unsafe impl Send for Area {}
// SAFETY: the same as for `Send`.
unsafe impl Sync for Area {}

impl Area {
    fn new() -> io::Result<Self> {
        // SAFETY: a new anonymous mapping at an address that the kernel chooses does not alias any other memory.
        let start = unsafe {
            rustix::mm::mmap_anonymous(
                std::ptr::null_mut(),
                FILE_CAPACITY,
                ProtFlags::READ | ProtFlags::WRITE,
                MapFlags::PRIVATE | MapFlags::NORESERVE,
            )?
        };
        NonNull::new(start.cast())
            .map(|start| Self { start, used: AtomicUsize::new(0) })
            .ok_or_else(|| io::Error::other("mmap returned a null address for a simulated file"))
    }

    fn pointer(&self, offset: usize, len: usize) -> *mut u8 {
        assert!(
            offset.checked_add(len).is_some_and(|end| end <= FILE_CAPACITY),
            "the range exceeds the capacity of a simulated file"
        );
        // SAFETY: the assertion above ensures that the range is inside the mapping.
        unsafe { self.start.as_ptr().add(offset) }
    }

    fn write(&self, offset: usize, bytes: &[u8]) {
        let target = self.pointer(offset, bytes.len());
        self.used.fetch_max(offset + bytes.len(), Relaxed);
        // SAFETY: `target` is valid for `bytes.len()` bytes, and `bytes` is outside the area, so they do not overlap.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), target, bytes.len()) }
    }

    fn read(&self, offset: usize, buffer: &mut [u8]) {
        let source = self.pointer(offset, buffer.len());
        // SAFETY: `source` is valid for `buffer.len()` bytes, and `buffer` is outside the area, so they do not overlap.
        unsafe { std::ptr::copy_nonoverlapping(source, buffer.as_mut_ptr(), buffer.len()) }
    }

    /// Returns a copy of the given range.
    fn take(&self, offset: usize, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.read(offset, &mut bytes);
        bytes
    }

    /// Returns a copy of the given range, without the trailing part that was never written.
    fn written(&self, offset: usize, len: usize) -> Vec<u8> {
        self.take(offset, len.min(self.used.load(Relaxed).saturating_sub(offset)))
    }

    fn zero(&self, offset: usize, len: usize) {
        let len = len.min(self.used.load(Relaxed).saturating_sub(offset));
        let target = self.pointer(offset, len);
        // SAFETY: `target` is valid for `len` bytes.
        unsafe { std::ptr::write_bytes(target, 0, len) }
    }

    /// Copies the first `len` bytes of `other`. All-zero pages are skipped, so that they use no memory in this area.
    fn copy_from(&self, other: &Area, len: usize) {
        let mut page = [0; 4096];
        let len = len.min(other.used.load(Relaxed));
        for offset in (0..len).step_by(page.len()) {
            let count = page.len().min(len - offset);
            other.read(offset, &mut page[..count]);
            if page[..count] != [0; 4096][..count] {
                self.write(offset, &page[..count]);
            }
        }
    }
}

impl Drop for Area {
    fn drop(&mut self) {
        // SAFETY: the mapping was created with this address and length, and nothing refers to it any more.
        let _ = unsafe { rustix::mm::munmap(self.start.as_ptr().cast(), FILE_CAPACITY) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(disk: &SimDisk, path: &str) -> Option<Vec<u8>> {
        let file = disk.open(Path::new(path), OpenMode::Read).ok()?;
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        Some(bytes)
    }

    #[test]
    fn unsynced_names_and_bytes_are_lost() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("d"), 0o700).unwrap();
        disk.sync_dir(Path::new(".")).unwrap();
        let file = disk.open(Path::new("d/f"), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(b"one", 0).unwrap();
        file.sync_data().unwrap();
        assert_eq!(content(&disk.crash(Survival::Nothing), "d/f"), None, "the name was not synced");
        disk.sync_dir(Path::new("d")).unwrap();
        file.write_at(b"two", 3).unwrap();
        assert_eq!(content(&disk.crash(Survival::Nothing), "d/f").unwrap(), b"one");
        assert_eq!(content(&disk.crash(Survival::Everything), "d/f").unwrap(), b"onetwo");
    }

    fn synced_file(disk: &SimDisk, path: &str, bytes: &[u8]) -> Arc<dyn File> {
        let file = disk.open(Path::new(path), OpenMode::CreateNew(0o600)).unwrap();
        file.write_at(bytes, 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new(".")).unwrap();
        file
    }

    #[test]
    fn one_write_is_lost_or_misplaced() {
        for (fault, expected) in [(WriteFault::Lost, b"1.3...\0"), (WriteFault::Misplaced(1), b"1x3...\0")] {
            let disk = SimDisk::new();
            let file = synced_file(&disk, "f", b"......");
            disk.corrupt_write(Path::new("f"), 1, fault);
            for (bytes, offset) in [(&b"1"[..], 0), (b"xy", 5), (b"3", 2)] {
                file.write_at(bytes, offset).unwrap();
            }
            assert_eq!(content(&disk, "f").unwrap(), expected);
        }
    }

    #[test]
    fn ignored_syncs_make_nothing_durable() {
        let disk = SimDisk::new();
        let files = ["f", "g"].map(|path| synced_file(&disk, path, b"old"));
        disk.ignore_syncs(Some(Path::new("f")));
        for file in &files {
            file.write_at(b"new", 0).unwrap();
            file.sync_all().unwrap();
        }
        let after = |path| content(&disk.crash(Survival::Nothing), path).unwrap();
        assert_eq!((after("f"), after("g")), (b"old".to_vec(), b"new".to_vec()));
        disk.ignore_syncs(None);
        files[0].sync_data().unwrap();
        assert_eq!(after("f"), b"new");
    }

    #[test]
    fn stored_bytes_are_overwritten_or_become_unreadable() {
        let disk = SimDisk::new();
        let file = synced_file(&disk, "f", b"abcdef");
        file.write_at(b"XY", 0).unwrap();
        disk.overwrite(Path::new("f"), 1, b"--");
        assert_eq!(content(&disk, "f").unwrap(), b"X--def");
        assert_eq!(content(&disk.crash(Survival::Nothing), "f").unwrap(), b"a--def");
        disk.fail_reads(Path::new("f"), 3..4);
        assert_eq!(file.read_at(&mut [0; 3], 0).unwrap(), 3);
        assert!(crate::is_media_error(&file.read_at(&mut [0; 3], 1).unwrap_err()));
    }

    #[test]
    fn a_crash_undoes_overlapping_changes() {
        let disk = SimDisk::new();
        let file = disk.open(Path::new("f"), OpenMode::CreateNew(0o600)).unwrap();
        disk.sync_dir(Path::new(".")).unwrap();
        file.write_at(b"abcdef", 0).unwrap();
        file.sync_data().unwrap();
        file.write_at(b"XYZ", 4).unwrap();
        file.set_len(2).unwrap();
        file.write_at(b"12", 1).unwrap();
        file.set_len(5).unwrap();
        file.write_at(b"3", 8).unwrap();
        let after = |survival| content(&disk.crash(survival), "f").unwrap();
        assert_eq!(after(Survival::Nothing), b"abcdef");
        assert_eq!(after(Survival::Everything), b"a12\0\0\0\0\x003");
        assert_eq!(content(&disk, "f").unwrap(), b"a12\0\0\0\0\x003", "the disk is unchanged");
        assert_eq!(content(&disk.crash(Survival::Nothing).crash(Survival::Nothing), "f").unwrap(), b"abcdef");
    }

    #[test]
    fn power_loss_strikes_at_the_planned_operation() {
        let disk = SimDisk::new();
        let file = disk.open(Path::new("f"), OpenMode::CreateNew(0o600)).unwrap();
        disk.fail_after(3, Fault::PowerLoss);
        file.write_at(b"a", 0).unwrap();
        assert!(file.write_at(b"b", 1).is_err());
        assert!(file.sync_data().is_err());
        assert_eq!(
            content(&disk.crash(Survival::Everything), "f").unwrap(),
            b"ab",
            "the interrupted write may have reached the disk"
        );
    }

    #[test]
    fn sectors_tear() {
        let disk = SimDisk::new();
        let file = disk.open(Path::new("f"), OpenMode::CreateNew(0o600)).unwrap();
        disk.sync_dir(Path::new(".")).unwrap();
        file.write_at(&[1; 4096], 0).unwrap();
        let torn = (0..64).map(|seed| content(&disk.crash(Survival::Random(seed)), "f").unwrap());
        let patterns: std::collections::BTreeSet<_> =
            torn.map(|bytes| bytes.chunks(512).map(|sector| sector[0]).collect::<Vec<_>>()).collect();
        assert!(patterns.len() > 8, "different seeds tear differently");
    }

    #[test]
    fn a_renamed_directory_takes_its_files_along() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("a/b"), 0o700).unwrap();
        disk.open(Path::new("a/b/f"), OpenMode::CreateNew(0o600)).unwrap().write_at(b"x", 0).unwrap();
        disk.rename(Path::new("a/b"), Path::new("a/c")).unwrap();
        assert_eq!(content(&disk, "a/c/f").unwrap(), b"x");
        assert!(!disk.exists(Path::new("a/b/f")).unwrap());
    }
}
