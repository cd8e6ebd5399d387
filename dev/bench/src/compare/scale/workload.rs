//! The objects of a large store, and the rates at which they change.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;
use env::{Random, SeededRandom};
use futures_util::future::try_join_all;
use proto::etcdserverpb::{PutRequest, PutResponse};

use crate::wire::{Channel, Method};

pub(super) const PREFIX: &str = "/registry/";
pub(super) const PREFIX_END: &str = "/registry0";
/// The value sizes of the large objects, whose mean is 20 kB. Equal sizes would hide fragmentation.
const MIXED_SIZES: &[usize] = &[1000, 2000, 4000, 6000, 8000, 10_000, 14_000, 20_000, 35_000, 100_000];
/// Values are slices of this much random data, which is far more than a compressor remembers.
const NOISE_BYTES: usize = 64 << 20;
const FILL_CONNECTIONS: u64 = 8;
const FILL_CALLS: u64 = 256;

/// Updates of a range of keys at a fixed rate.
#[derive(Clone, Debug)]
pub(super) struct Updates {
    pub keys: Range<u64>,
    pub sizes: &'static [usize],
    pub per_second: f64,
}

#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub keys: u64,
    pub sizes: &'static [usize],
    pub updates: Vec<Updates>,
}

impl Workload {
    pub fn large_objects(gigabytes: f64, per_second: f64) -> Self {
        let keys = (gigabytes * 50_000.0) as u64;
        Self {
            keys,
            sizes: MIXED_SIZES,
            updates: vec![Updates { keys: 0..keys, sizes: MIXED_SIZES, per_second }],
        }
    }

    /// One key in a hundred changes like a node's lease, and another one like a node's status.
    pub fn many_objects(gigabytes: f64, load: f64) -> Self {
        let keys = (gigabytes * 1e6) as u64;
        let nodes = keys / 100;
        let leases = Updates { keys: 0..nodes, sizes: &[500], per_second: 10_000.0 * load };
        let statuses = Updates { keys: nodes..2 * nodes, sizes: &[10_000], per_second: 500.0 * load };
        Self { keys, sizes: &[1000], updates: vec![leases, statuses] }
    }

    pub fn mean_value_bytes(&self) -> u64 {
        mean(self.sizes)
    }

    pub fn updated_bytes_per_second(&self) -> f64 {
        self.updates.iter().map(|updates| updates.per_second * mean(updates.sizes) as f64).sum()
    }

    /// Writes every key once, as fast as possible. Returns the revision of each.
    pub async fn fill(&self, address: &str) -> anyhow::Result<Vec<i64>> {
        let method = Method::new(address, "/etcdserverpb.KV/Put")?;
        let channels = try_join_all((0..FILL_CONNECTIONS).map(|_| Channel::connect(address))).await?;
        let mut revisions = vec![0; self.keys as usize];
        let cells = std::cell::Cell::from_mut(&mut revisions[..]).as_slice_of_cells();

        let write = async |first: u64| {
            let mut random = SeededRandom::new(first);
            for number in (first..self.keys).step_by(FILL_CALLS as usize) {
                let channel = &channels[(first % FILL_CONNECTIONS) as usize];
                let response: PutResponse =
                    channel.call(&method, &put(number, self.sizes, &mut random)).await?;
                cells[number as usize].set(response.header.unwrap_or_default().revision);
            }
            anyhow::Ok(())
        };
        try_join_all((0..FILL_CALLS).map(write)).await?;
        Ok(revisions)
    }
}

pub(super) fn key(number: u64) -> Bytes {
    format!("{PREFIX}objects/namespace-{:06}/object-{number:010}", number / 1000).into()
}

/// Returns incompressible data.
pub(super) fn noise() -> &'static Bytes {
    static NOISE: LazyLock<Bytes> = LazyLock::new(|| {
        let mut random = SeededRandom::new(1);
        (0..NOISE_BYTES / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect()
    });
    &NOISE
}

fn mean(sizes: &[usize]) -> u64 {
    (sizes.iter().sum::<usize>() / sizes.len()) as u64
}

/// Returns a put of an incompressible value with one of these sizes.
pub(super) fn put(number: u64, sizes: &[usize], random: &mut SeededRandom) -> PutRequest {
    let size = sizes[random.below(sizes.len() as u64) as usize];
    let start = random.below((NOISE_BYTES - size) as u64) as usize;
    PutRequest { key: key(number), value: noise().slice(start..start + size), ..Default::default() }
}
