//! A table of counters by name that keeps the heaviest rows in a fixed amount of memory.
//!
//! A new name always gets a row. If the table is full, the lighter half of its rows is removed first. The counts of a
//! removed prefix move to its parent directory, so a million small prefixes under `/app/` add up to one heavy row
//! `/app/`. Counts that have no parent move to the row [`RowId::OTHER`]. The sum of all rows is always exact.
//!
//! A table counts one interval of time. No row can therefore keep its place with counts from long ago.

use super::prefix::{MAX_NAME_BYTES, parent};

/// The counters of one row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub requests: u64,
    pub writes: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub keys_visited: u64,
    pub events: u64,
    pub errors: u32,
    /// The measured CPU time of scans and other work on blocking threads.
    pub cpu_micros: u32,
}

impl Counts {
    pub const ZERO: Self = Self {
        requests: 0,
        writes: 0,
        bytes_in: 0,
        bytes_out: 0,
        keys_visited: 0,
        events: 0,
        errors: 0,
        cpu_micros: 0,
    };

    #[inline]
    pub fn add(&mut self, other: &Self) {
        self.requests = self.requests.wrapping_add(other.requests);
        self.writes = self.writes.wrapping_add(other.writes);
        self.bytes_in = self.bytes_in.wrapping_add(other.bytes_in);
        self.bytes_out = self.bytes_out.wrapping_add(other.bytes_out);
        self.keys_visited = self.keys_visited.wrapping_add(other.keys_visited);
        self.events = self.events.wrapping_add(other.events);
        self.errors = self.errors.saturating_add(other.errors);
        self.cpu_micros = self.cpu_micros.saturating_add(other.cpu_micros);
    }

    /// Combines the counters into one number for ranking. The weights are rough costs in nanoseconds of CPU time.
    /// Writes and received bytes weigh more, because every member stores them. `docs/design/top.md` lists the weights.
    pub fn load(&self) -> u64 {
        (self.requests.saturating_mul(10_000))
            .saturating_add(self.writes.saturating_mul(20_000))
            .saturating_add(self.bytes_in.saturating_mul(5))
            .saturating_add(self.bytes_out)
            .saturating_add(self.keys_visited.saturating_mul(200))
            .saturating_add(self.events.saturating_mul(2_000))
            .saturating_add(u64::from(self.cpu_micros) * 1_000)
    }
}

/// Refers to a row. After that row has been removed, it refers to [`RowId::OTHER`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowId {
    slot: u16,
    /// The number of times that the slot had been freed.
    generation: u16,
}

impl RowId {
    /// The sum of the removed rows.
    pub const OTHER: Self = Self { slot: 0, generation: 0 };
    /// The row of the empty name.
    pub const UNNAMED: Self = Self { slot: 1, generation: 0 };
    /// Refers to no row of any table.
    pub const NONE: Self = Self { slot: u16::MAX, generation: 0 };
}

/// The number of slots of [`RowId::OTHER`] and [`RowId::UNNAMED`].
const FIXED_SLOTS: usize = 2;
/// Ends a list of slots. This slot belongs to [`RowId::OTHER`], which is in no list.
const END: u16 = 0;

/// One row. The fields are in this order so that the counters share a cache line with the start of the name.
#[derive(Clone, Debug)]
#[repr(C)]
struct Row {
    counts: Counts,
    generation: u16,
    /// The next slot in this row's hash bucket or, for a free slot, the next free slot.
    next: u16,
    /// The length of the name, or 0 for a fixed or a free slot.
    len: u8,
    name: [u8; MAX_NAME_BYTES],
}

impl Row {
    const EMPTY: Self =
        Self { counts: Counts::ZERO, generation: 0, next: END, len: 0, name: [0; MAX_NAME_BYTES] };

    fn name(&self) -> &[u8] {
        &self.name[..usize::from(self.len)]
    }
}

/// Whether the names of a table are key prefixes, which have parents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Names {
    Prefixes,
    Flat,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Table {
    names: Names,
    rows: Vec<Row>,
    /// The first slot of each hash bucket. There are as many buckets as the table may have slots.
    buckets: Box<[u16]>,
    first_free: u16,
    /// The number of rows that have a name.
    named: usize,
    /// The load and the slot of each row while rows are being removed. It is kept to reuse its allocation.
    candidates: Vec<(u64, u16)>,
}

impl Table {
    /// Creates a table of at most `capacity` rows, which must be a power of two. Memory is allocated as it fills.
    pub fn new(names: Names, capacity: u16) -> Self {
        debug_assert!(capacity.is_power_of_two() && capacity >= 16);
        let (rows, buckets) = (vec![Row::EMPTY; FIXED_SLOTS], vec![END; capacity.into()].into());
        Self { names, rows, buckets, first_free: END, named: 0, candidates: Vec::new() }
    }

    /// Returns the row of `name`, and creates it if necessary. A long name is truncated.
    pub fn row(&mut self, name: &[u8]) -> RowId {
        let name = &name[..name.len().min(MAX_NAME_BYTES)];
        if name.is_empty() {
            return RowId::UNNAMED;
        }
        let bucket = self.bucket(name);
        let mut slot = self.buckets[bucket];
        while slot != END {
            let row = &self.rows[usize::from(slot)];
            if row.name() == name {
                return RowId { slot, generation: row.generation };
            }
            slot = row.next;
        }
        if self.named + FIXED_SLOTS == self.buckets.len() {
            self.remove_light_rows();
            // Search again, because `name` may have been created as the parent of a removed row.
            return self.row(name);
        }
        self.insert(bucket, name)
    }

    /// Returns the name of a row, or `None` if the row has been removed.
    #[inline]
    pub fn name(&self, id: RowId) -> Option<&[u8]> {
        self.rows.get(usize::from(id.slot)).filter(|row| row.generation == id.generation).map(Row::name)
    }

    #[inline]
    pub fn add(&mut self, id: RowId, counts: &Counts) {
        match self.rows.get_mut(usize::from(id.slot)) {
            Some(row) if row.generation == id.generation => row.counts.add(counts),
            _ => self.rows[usize::from(RowId::OTHER.slot)].counts.add(counts),
        }
    }

    /// Adds to the row of `name`, or to [`RowId::OTHER`] if that is `None`.
    pub(crate) fn add_named(&mut self, name: Option<&[u8]>, counts: &Counts) {
        let id = name.map_or(RowId::OTHER, |name| self.row(name));
        self.add(id, counts);
    }

    /// Returns the rows whose counts are not zero. The name of [`RowId::OTHER`] is `None`.
    pub fn iter(&self) -> impl Iterator<Item = (Option<&[u8]>, &Counts)> {
        let rows = self.rows.iter().enumerate().filter(|(_, row)| row.counts != Counts::ZERO);
        rows.map(|(slot, row)| ((slot != usize::from(RowId::OTHER.slot)).then(|| row.name()), &row.counts))
    }

    /// Moves all counts to `target`. The rows stay, so that their IDs remain valid.
    pub(crate) fn drain_into(&mut self, target: &mut Self) {
        self.iter().for_each(|(name, counts)| target.add_named(name, counts));
        self.rows.iter_mut().for_each(|row| row.counts = Counts::ZERO);
    }

    #[cfg(test)]
    pub fn allocated_bytes(&self) -> usize {
        self.rows.capacity() * size_of::<Row>()
            + size_of_val(&*self.buckets)
            + self.candidates.capacity() * size_of::<(u64, u16)>()
    }

    /// Hashes a name. The hash has no secret key: names that collide only make a search visit every row of a small
    /// table.
    fn bucket(&self, name: &[u8]) -> usize {
        let mix = |hash: u64, word: u64| (hash.rotate_left(26) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let last = match name.last_chunk() {
            Some(last) => u64::from_le_bytes(*last),
            None => name.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        let words = name.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let hash = mix(words.fold(0, mix), last);
        // The highest bits of a product depend on all bits of its factors.
        (hash >> (u64::BITS - self.buckets.len().trailing_zeros())) as usize
    }

    fn insert(&mut self, bucket: usize, name: &[u8]) -> RowId {
        if self.first_free == END {
            self.first_free = self.rows.len() as u16;
            self.rows.push(Row::EMPTY);
        }
        let slot = self.first_free;
        let row = &mut self.rows[usize::from(slot)];
        self.first_free = std::mem::replace(&mut row.next, self.buckets[bucket]);
        self.buckets[bucket] = slot;
        row.len = name.len() as u8;
        row.name[..name.len()].copy_from_slice(name);
        self.named += 1;
        RowId { slot, generation: row.generation }
    }

    /// Frees at least a quarter of the table, so that the cost per new name is constant. A round may only replace rows
    /// with their parents, but it always shortens their names, so the loop ends.
    #[cold]
    fn remove_light_rows(&mut self) {
        let mut candidates = std::mem::take(&mut self.candidates);
        while self.named > self.buckets.len() / 4 * 3 {
            let named = self.rows.iter().zip(0..).filter(|(row, _)| row.len > 0);
            candidates.clear();
            candidates.extend(named.map(|(row, slot)| (row.counts.load(), slot)));
            let (light, (median, _), _) = candidates.select_nth_unstable(self.named / 2);
            // Remove children before their parents. A parent may become heavy by receiving their counts.
            light.sort_unstable_by_key(|(_, slot)| std::cmp::Reverse(self.rows[usize::from(*slot)].len));
            for (_, slot) in light.iter() {
                if self.rows[usize::from(*slot)].counts.load() <= *median {
                    self.remove(*slot);
                }
            }
        }
        self.candidates = candidates;
    }

    fn remove(&mut self, slot: u16) {
        let row = self.rows[usize::from(slot)].clone();
        let bucket = self.bucket(row.name());
        let mut link = &mut self.buckets[bucket];
        while *link != slot {
            let next = usize::from(*link);
            link = &mut self.rows[next].next;
        }
        *link = row.next;
        let next = std::mem::replace(&mut self.first_free, slot);
        self.rows[usize::from(slot)] = Row { generation: row.generation.wrapping_add(1), next, ..Row::EMPTY };
        self.named -= 1;
        if row.counts != Counts::ZERO {
            let parent =
                Some(parent(row.name())).filter(|name| self.names == Names::Prefixes && !name.is_empty());
            self.add_named(parent, &row.counts);
        }
    }
}

/// One table for each grouping.
#[derive(Debug)]
pub(super) struct Tables {
    pub prefixes: Table,
    pub users: Table,
    /// The names are IP addresses in their 16-byte form.
    pub clients: Table,
    /// The names are method IDs, of one byte each.
    pub calls: Table,
}

impl Default for Tables {
    fn default() -> Self {
        Self {
            prefixes: Table::new(Names::Prefixes, 512),
            users: Table::new(Names::Flat, 128),
            clients: Table::new(Names::Flat, 128),
            calls: Table::new(Names::Flat, 128),
        }
    }
}

impl Tables {
    pub(crate) fn drain_into(&mut self, target: &mut Self) {
        self.prefixes.drain_into(&mut target.prefixes);
        self.users.drain_into(&mut target.users);
        self.clients.drain_into(&mut target.clients);
        self.calls.drain_into(&mut target.calls);
    }

    #[cfg(test)]
    pub fn allocated_bytes(&self) -> usize {
        [&self.prefixes, &self.users, &self.clients, &self.calls].map(Table::allocated_bytes).iter().sum()
    }
}
