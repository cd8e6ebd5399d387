//! Fills a server with keys. Each key is written once, in order, with many puts in flight.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Context;
use proto::etcdserverpb::PutRequest;

use super::ops::{KeySpace, Methods, filler};
use crate::wire::{Channel, Status, address_of, local_runtime};

/// The settings of a fill.
#[derive(Clone, Debug)]
pub struct FillPlan {
    /// Client URL.
    pub endpoint: String,
    /// The keys and values. The keys numbered `first .. first + space.keys` are written.
    pub space: KeySpace,
    /// The number of the first key.
    pub first: u64,
    /// The number of connections.
    pub connections: usize,
    /// The number of concurrent puts.
    pub in_flight: usize,
}

/// Writes the keys, and returns how long that took.
pub fn run(plan: &FillPlan) -> anyhow::Result<Duration> {
    local_runtime()?.block_on(fill(plan))
}

async fn fill(plan: &FillPlan) -> anyhow::Result<Duration> {
    let address = address_of(&plan.endpoint)?;
    let methods = Rc::new(Methods::new(&address)?);
    let value = filler(plan.space.value_bytes);
    let next = Rc::new(Cell::new(plan.first));
    let end = plan.first + plan.space.keys;
    let mut channels = Vec::new();
    for _ in 0..plan.connections.max(1) {
        channels
            .push(Channel::connect(&address).await.with_context(|| format!("cannot connect to {address}"))?);
    }
    let begun = Instant::now();
    let writers = (0..plan.in_flight.max(1)).map(|number| {
        let channel = channels[number % channels.len()].clone();
        let (methods, next, value, space) =
            (methods.clone(), next.clone(), value.clone(), plan.space.clone());
        async move {
            loop {
                let number = next.get();
                if number >= end {
                    return Ok::<(), Status>(());
                }
                next.set(number + 1);
                let request =
                    PutRequest { key: space.key(number), value: value.clone(), ..Default::default() };
                channel.call_unread(&methods.put, &request).await?;
            }
        }
    });
    let tasks: Vec<_> = writers.map(tokio::task::spawn_local).collect();
    for task in tasks {
        task.await??;
    }
    Ok(begun.elapsed())
}
