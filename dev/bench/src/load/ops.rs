//! The operations of each workload, as one client performs them.

use std::rc::Rc;
use std::time::Instant;

use bytes::{BufMut, Bytes};
use clap::ValueEnum;
use prost::Message;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    PutResponse, RangeRequest,
};

use super::report::Class;
use super::requests;
use crate::wire::{Channel, Duplex, Method, Status, write_framed};

/// The operations that the clients perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Puts.
    Put,
    /// Linearizable single-key reads.
    Get,
    /// Serializable single-key reads.
    Serializable,
    /// Reads of `--range-limit` keys.
    Range,
    /// Kubernetes-style updates: compare the mod revision, then put, or else get.
    Txn,
    /// A Kubernetes control plane: compare-and-put updates, reads, a few lists, and watches on the whole prefix.
    Kube,
    /// Kubernetes-style updates that carry their send time, and three watches with `prev_kv` that check every revision.
    /// No other client may write meanwhile.
    WatchedTxn,
    /// Watch fan-out: puts carry their send time, and watchers measure the latency from put to event.
    Watch,
    /// Leases: grant, renew several times, revoke.
    Lease,
    /// A mix of 60% reads, 25% puts, 10% transactions and 5% ranges.
    Mixed,
}

impl Workload {
    /// Returns the name used in reports.
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn needs_keys(self) -> bool {
        !matches!(self, Self::Put | Self::Watch | Self::Lease)
    }

    pub(super) fn has_watchers(self) -> bool {
        self == Self::Kube || self.measures_watch_lag()
    }

    /// Returns whether the first eight bytes of each value are its send time.
    pub(super) fn measures_watch_lag(self) -> bool {
        matches!(self, Self::Watch | Self::WatchedTxn)
    }
}

/// The keys and values of a workload.
#[derive(Clone, Debug)]
pub struct KeySpace {
    /// The prefix of every key.
    pub prefix: String,
    /// The number of distinct keys.
    pub keys: u64,
    /// The length of a key, including its prefix.
    pub key_bytes: usize,
    /// Length of a value.
    pub value_bytes: usize,
    /// Whether puts use the keys in order instead of at random.
    pub sequential: bool,
}

impl KeySpace {
    /// Returns the key with this number: the prefix, then the number padded with zeros to the key length.
    pub fn key(&self, number: u64) -> Bytes {
        let mut key = Vec::new();
        self.put_key(number, &mut key);
        key.into()
    }

    fn put_key(&self, number: u64, key: &mut Vec<u8>) {
        key.reserve(self.key_bytes.max(self.prefix.len() + 20));
        key.put_slice(self.prefix.as_bytes());
        let width = self.key_bytes.saturating_sub(self.prefix.len());
        let mut digits = [b'0'; 20];
        let mut rest = number;
        let mut first = digits.len();
        loop {
            first -= 1;
            digits[first] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        let length = digits.len() - first;
        key.put_bytes(b'0', width.saturating_sub(length));
        key.put_slice(&digits[first..]);
    }

    /// Returns the smallest key that is greater than every key with the prefix.
    pub fn end(&self) -> Bytes {
        let mut end = self.prefix.clone().into_bytes();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return Bytes::from(end);
            }
        }
        Bytes::from_static(&[0])
    }
}

/// A small, fast random number generator (xorshift64*). Its quality is sufficient for choosing keys.
#[derive(Clone)]
pub struct Draw(u64);

impl Draw {
    /// Creates a generator. Any seed is valid.
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// Returns a uniformly distributed number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let high = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32;
        (high * bound) >> 32
    }
}

/// Returns incompressible bytes, which are the same in every run.
pub fn filler(length: usize) -> Bytes {
    let mut draw = Draw::new(7);
    (0..length).map(|_| draw.below(256) as u8).collect()
}

/// The request headers of each gRPC method, for one server.
pub struct Methods {
    pub(super) put: Method,
    pub(super) range: Method,
    pub(super) txn: Method,
    pub(super) watch: Method,
    grant: Method,
    keep_alive: Method,
    revoke: Method,
}

impl Methods {
    /// Builds the headers of all methods.
    pub fn new(address: &str) -> anyhow::Result<Self> {
        let method = |path| Method::new(address, path);
        Ok(Self {
            put: method("/etcdserverpb.KV/Put")?,
            range: method("/etcdserverpb.KV/Range")?,
            txn: method("/etcdserverpb.KV/Txn")?,
            watch: method("/etcdserverpb.Watch/Watch")?,
            grant: method("/etcdserverpb.Lease/LeaseGrant")?,
            keep_alive: method("/etcdserverpb.Lease/LeaseKeepAlive")?,
            revoke: method("/etcdserverpb.Lease/LeaseRevoke")?,
        })
    }
}

/// The state that all clients of a thread share.
pub struct Shared {
    pub(super) workload: Workload,
    pub(super) space: KeySpace,
    pub(super) range_limit: i64,
    pub(super) clients: u64,
    pub(super) value: Bytes,
    /// The instant from which send times are measured.
    pub(super) epoch: Instant,
}

/// One client, without its connection.
pub struct Client {
    shared: Rc<Shared>,
    methods: Rc<Methods>,
    draw: Draw,
    number: u64,
    next_key: u64,
    /// The last known mod revision of each key that this client updates. No other client updates these keys: their
    /// numbers are `number`, `number + clients`, and so on.
    mod_revisions: Vec<i64>,
    /// A buffer for the key of the request that is being encoded.
    key: Vec<u8>,
    lease: Option<(i64, u32, Duplex)>,
}

/// The kind of a unary request, and the number of the key that it accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Put(u64),
    Get(u64),
    Range(u64),
    /// A compare-and-put update of the key at this index in `Client::mod_revisions`.
    Txn(usize),
}

impl Operation {
    pub(super) fn class(self) -> Class {
        match self {
            Self::Put(_) => Class::Put,
            Self::Get(_) => Class::Get,
            Self::Range(_) => Class::Range,
            Self::Txn(_) => Class::Txn,
        }
    }

    /// Returns whether the client needs the response body.
    pub(super) fn wants_answer(self) -> bool {
        matches!(self, Self::Txn(_))
    }
}

/// The number of renewals between the grant and the revocation of a lease.
const RENEWALS_PER_LEASE: u32 = 8;

impl Client {
    pub(super) fn new(shared: Rc<Shared>, methods: Rc<Methods>, number: u64) -> Self {
        let draw = Draw::new(number + 1);
        let next_key = number * (shared.space.keys / shared.clients.max(1));
        let (mod_revisions, key) = (Vec::new(), Vec::new());
        Self { shared, methods, draw, number, next_key, mod_revisions, key, lease: None }
    }

    /// Creates this client's share of the keys that the workload expects to exist.
    pub(super) async fn prepare(&mut self, channel: &Channel) -> Result<(), Status> {
        if !self.shared.workload.needs_keys() {
            return Ok(());
        }
        let mut number = self.number;
        while number < self.shared.space.keys {
            let (method, request) = self.request(Operation::Put(number));
            let answer = PutResponse::decode(channel.call_raw(method, request).await?);
            let header = answer.map_err(crate::wire::undecodable)?.header;
            self.mod_revisions.push(header.map_or(0, |header| header.revision));
            number += self.shared.clients;
        }
        Ok(())
    }

    /// Performs one operation.
    pub(super) async fn step(&mut self, channel: &Channel) -> (Class, Result<(), Status>) {
        if self.shared.workload == Workload::Lease {
            return self.lease(channel).await;
        }
        let operation = self.next();
        let (method, request) = self.request(operation);
        let result = match operation.wants_answer() {
            true => channel.call_raw(method, request).await.and_then(|answer| self.learn(operation, &answer)),
            false => channel.call_raw_unread(method, request).await,
        };
        (operation.class(), result)
    }

    /// Chooses the next operation. The lease workload does not use this, because it needs more than one call.
    pub(super) fn next(&mut self) -> Operation {
        match self.shared.workload {
            Workload::Put | Workload::Watch | Workload::Lease => Operation::Put(self.draw_key()),
            Workload::Get | Workload::Serializable => self.get(),
            Workload::Range => self.range(),
            Workload::Txn | Workload::WatchedTxn => self.txn(),
            Workload::Kube => match self.draw.below(1000) {
                0..500 => self.txn(),
                500..997 => self.get(),
                _ => self.range(),
            },
            Workload::Mixed => match self.draw.below(100) {
                0..60 => self.get(),
                60..85 => Operation::Put(self.draw_key()),
                85..95 => self.txn(),
                _ => self.range(),
            },
        }
    }

    fn draw_key(&mut self) -> u64 {
        if self.shared.space.sequential {
            self.next_key = (self.next_key + 1) % self.shared.space.keys;
            return self.next_key;
        }
        self.draw.below(self.shared.space.keys)
    }

    fn get(&mut self) -> Operation {
        Operation::Get(self.draw.below(self.shared.space.keys))
    }

    fn range(&mut self) -> Operation {
        Operation::Range(self.draw.below(self.shared.space.keys))
    }

    fn txn(&mut self) -> Operation {
        match self.mod_revisions.len() {
            0 => self.get(),
            own => Operation::Txn(self.draw.below(own as u64) as usize),
        }
    }

    pub(super) fn method(&self, operation: Operation) -> &Method {
        match operation {
            Operation::Put(_) => &self.methods.put,
            Operation::Get(_) | Operation::Range(_) => &self.methods.range,
            Operation::Txn(_) => &self.methods.txn,
        }
    }

    /// Appends the request as a framed gRPC message.
    pub(super) fn write(&mut self, operation: Operation, out: &mut Vec<u8>) {
        let shared = &self.shared;
        let number = match operation {
            Operation::Put(number) | Operation::Get(number) | Operation::Range(number) => number,
            Operation::Txn(slot) => self.number + slot as u64 * shared.clients,
        };
        self.key.clear();
        shared.space.put_key(number, &mut self.key);

        let stamped = shared.workload.measures_watch_lag().then(|| {
            let sent = shared.epoch.elapsed().as_nanos() as u64;
            [&sent.to_be_bytes()[..], &shared.value[8..]].concat()
        });
        let value = stamped.as_deref().unwrap_or(&shared.value[..]);

        write_framed(out, |out| match operation {
            Operation::Put(_) => requests::put(out, &self.key, value),
            Operation::Get(_) => {
                requests::get(out, &self.key, shared.workload == Workload::Serializable);
            }
            Operation::Range(_) => {
                let key = Bytes::copy_from_slice(&self.key);
                let (range_end, limit) = (shared.space.end(), shared.range_limit);
                RangeRequest { key, range_end, limit, ..Default::default() }.encode_raw(out);
            }
            Operation::Txn(slot) => {
                requests::update(out, &self.key, self.mod_revisions[slot], value);
            }
        });
    }

    fn request(&mut self, operation: Operation) -> (&Method, Bytes) {
        let mut request = Vec::new();
        self.write(operation, &mut request);
        (self.method(operation), request.into())
    }

    /// Remembers the key's new mod revision from the response to a transaction. Other responses are ignored.
    pub(super) fn learn(&mut self, operation: Operation, answer: &[u8]) -> Result<(), Status> {
        if let Operation::Txn(slot) = operation {
            self.mod_revisions[slot] = requests::revision(answer)?;
        }
        Ok(())
    }

    async fn lease(&mut self, channel: &Channel) -> (Class, Result<(), Status>) {
        match self.lease.take() {
            None => (Class::Grant, self.grant(channel).await),
            Some((id, RENEWALS_PER_LEASE, _stream)) => {
                let request = LeaseRevokeRequest { id };
                (Class::Revoke, channel.call_unread(&self.methods.revoke, &request).await)
            }
            Some((id, renewals, mut stream)) => {
                let result = renew(&mut stream, id).await;
                if result.is_ok() {
                    self.lease = Some((id, renewals + 1, stream));
                }
                (Class::KeepAlive, result)
            }
        }
    }

    async fn grant(&mut self, channel: &Channel) -> Result<(), Status> {
        let request = LeaseGrantRequest { ttl: 60, id: 0 };
        let granted: LeaseGrantResponse = channel.call(&self.methods.grant, &request).await?;
        let stream = channel.open(&self.methods.keep_alive).await?;
        self.lease = Some((granted.id, 0, stream));
        Ok(())
    }
}

async fn renew(stream: &mut Duplex, id: i64) -> Result<(), Status> {
    stream.send(&LeaseKeepAliveRequest { id })?;
    match stream.receive::<LeaseKeepAliveResponse>().await? {
        Some(answer) if answer.ttl > 0 => Ok(()),
        _ => Err(Status { code: 5, message: format!("lease {id:x} no longer exists") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_padded_and_ordered() {
        let space =
            KeySpace { prefix: "p/".into(), keys: 10, key_bytes: 8, value_bytes: 1, sequential: false };
        assert_eq!(space.key(0), "p/000000");
        assert_eq!(space.key(42), "p/000042");
        assert_eq!(space.key(123_456_789), "p/123456789");
        assert_eq!(space.end(), "p0");
    }

    #[test]
    fn draws_stay_below_the_bound_and_spread() {
        let mut draw = Draw::new(3);
        let mut seen = [0u32; 10];
        for _ in 0..10_000 {
            seen[draw.below(10) as usize] += 1;
        }
        assert!(seen.iter().all(|count| (700..1300).contains(count)), "{seen:?}");
    }
}
