//! Tests of several leasing proxies in front of one real member.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use server::config::{self, Outcome};
use server::embed::{self, Hooks, Serving};
use tokio::time::timeout;

use super::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const WAIT: waiting::Wait = waiting::Wait::up_to(TEST_TIMEOUT).every(Duration::from_millis(5));

/// A member that runs in this process.
struct Cluster {
    endpoint: String,
    client: Client,
    serving: Option<Serving>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name).display().to_string();
        let (clients, peers) = (format!("unix://{}", at("clients")), format!("unix://{}", at("peers")));
        let words = [
            "--data-dir",
            &at("data"),
            "--listen-client-urls",
            &clients,
            "--advertise-client-urls",
            "http://127.0.0.1:1",
            "--listen-peer-urls",
            &peers,
            "--initial-advertise-peer-urls",
            "http://127.0.0.1:2",
            "--initial-cluster",
            "default=http://127.0.0.1:2",
            "--unsafe-no-fsync",
        ]
        .map(str::to_owned);
        let Outcome::Start(loaded) = config::load(&words, &Vec::new(), &config::read_file) else {
            panic!("{words:?}")
        };
        assert!(loaded.failure.is_none(), "{:?}", loaded.failure);
        let serving = tokio::task::spawn_blocking(move || embed::start(&loaded.config, Hooks::default()))
            .await
            .unwrap();
        let client = Client::connect(client::Options::new([clients.clone()])).await.unwrap();
        Self { endpoint: clients, client, serving: Some(serving.unwrap()), _dir: dir }
    }

    async fn stop(mut self) {
        let serving = self.serving.take();
        tokio::task::spawn_blocking(move || serving.map(Serving::stop)).await.unwrap();
    }

    async fn owner(&self) -> Owner {
        self.owner_with("", Duration::from_secs(60)).await
    }

    async fn owner_with(&self, namespace: &str, ttl: Duration) -> Owner {
        let client = Client::connect(client::Options::new([self.endpoint.clone()])).await.unwrap();
        let upstream = Arc::new(Upstream::new(vec![client.clone()], namespace, false));
        let (leasing, session) = Leasing::with_ttl(upstream, "l/", ttl);
        let owner = Owner { leasing, session, client };
        WAIT.until("a session", async || owner.leasing.claims.lock().lease() != 0).await;
        owner
    }

    /// Returns the claim keys stored in the cluster, without the prefix.
    async fn claims(&self) -> Vec<String> {
        let (key, range_end) = client::internal::with_prefix("l/");
        let range = pb::RangeRequest { key, range_end, ..Default::default() };
        let kvs = self.client.call(range).await.unwrap().kvs;
        kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key[2..]).into_owned()).collect()
    }

    async fn value(&self, key: &str) -> Option<String> {
        value_of(self.client.kv().get(key.to_owned()).await.unwrap())
    }

    /// Writes directly to the cluster, bypassing the leasing protocol.
    async fn put(&self, key: &str, value: &str) -> i64 {
        let answer = self.client.kv().put(key.to_owned(), value.to_owned()).await.unwrap();
        answer.header.unwrap().revision
    }
}

fn value_of(answer: pb::RangeResponse) -> Option<String> {
    answer.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

fn get(key: &str) -> pb::RangeRequest {
    client::Op::get(key)
}

fn prefix(text: &str) -> pb::DeleteRangeRequest {
    let (key, range_end) = client::internal::with_prefix(text.to_owned());
    pb::DeleteRangeRequest { key, range_end, ..Default::default() }
}

/// A leasing proxy.
struct Owner {
    leasing: Arc<Leasing>,
    session: AbortHandle,
    client: Client,
}

impl Owner {
    async fn read(&self, request: pb::RangeRequest) -> pb::RangeResponse {
        let read = self.leasing.range(&self.client, true, request);
        timeout(TEST_TIMEOUT, read).await.expect("the request timed out").unwrap()
    }

    async fn value(&self, key: &str) -> Option<String> {
        value_of(self.read(get(key)).await)
    }

    async fn put(&self, key: &str, value: &str) -> i64 {
        self.put_with(client::Op::put(key, value)).await.header.unwrap().revision
    }

    async fn put_with(&self, put: pb::PutRequest) -> pb::PutResponse {
        timeout(TEST_TIMEOUT, self.leasing.put(&self.client, put))
            .await
            .expect("the request timed out")
            .unwrap()
    }

    async fn delete(&self, request: pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let delete = self.leasing.delete_range(&self.client, request);
        timeout(TEST_TIMEOUT, delete).await.expect("the request timed out").unwrap()
    }

    async fn txn(&self, txn: impl Into<pb::TxnRequest>) -> pb::TxnResponse {
        let answer = self.leasing.txn(&self.client, true, txn.into());
        timeout(TEST_TIMEOUT, answer).await.expect("the request timed out").unwrap()
    }

    /// Returns whether a read of `key` would be served from memory.
    fn is_cached(&self, key: &str) -> bool {
        let mut request = get(key);
        // A serializable read does not claim the key.
        request.serializable = true;
        matches!(self.leasing.claims.lock().read(&request, Instant::now()), Read::Cached(_))
    }

    /// Simulates a crash of the proxy.
    fn die(&self) {
        self.session.abort();
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.die();
    }
}

fn put(key: &str, value: &str) -> Request {
    Request::RequestPut(client::Op::put(key, value))
}

fn read(key: &str) -> Request {
    Request::RequestRange(get(key))
}

#[tokio::test]
async fn claimed_keys_are_read_from_memory() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner().await;
    assert_eq!(owner.value("k").await, None);
    assert_eq!(cluster.claims().await, ["k"]);
    // The proxy does not notice a write that bypasses the protocol.
    cluster.put("k", "1").await;
    assert_eq!(owner.value("k").await, None);
    // A put through the proxy is applied exactly once.
    let revision = owner.put("k", "2").await;
    let there = cluster.client.kv().get("k").await.unwrap();
    assert_eq!((there.kvs[0].mod_revision, there.kvs[0].version), (revision, 2));
    cluster.stop().await;
}

#[tokio::test]
async fn writes_of_the_owner_update_its_cache() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner().await;
    let same = async |step: &str| {
        assert!(owner.is_cached("k"), "after {step}");
        let (seen, there) = (owner.read(get("k")).await, cluster.client.kv().get("k").await.unwrap());
        assert_eq!((seen.kvs, seen.count), (there.kvs, there.count), "after {step}");
        assert_eq!(seen.header, there.header, "after {step}");
    };
    owner.read(get("k")).await;
    same("the claim").await;
    owner.put("k", "1").await;
    same("a put").await;
    let before = owner.put_with(pb::PutRequest { prev_kv: true, ..client::Op::put("k", "2") }).await.prev_kv;
    assert_eq!(before.unwrap().value, "1");
    same("a second put").await;
    owner.put_with(pb::PutRequest { ignore_value: true, ..client::Op::put("k", "") }).await;
    same("a put without a value").await;
    assert_eq!(owner.delete(client::Op::delete("k")).await.deleted, 1);
    same("a deletion").await;
    assert_eq!(owner.delete(client::Op::delete("k")).await.deleted, 0);
    owner.txn(client::Txn::new().and_then(put("k", "3")).and_then(put("x", "1"))).await;
    same("a transaction").await;
    owner.txn(client::Txn::new().or_else(put("k", "4")).and_then(put("x", "2"))).await;
    same("a transaction whose executed branch does not write the key").await;
    let inner = client::Txn::new().and_then(Request::RequestDeleteRange(client::Op::delete("k"))).build();
    owner.txn(client::Txn::new().and_then(Request::RequestTxn(inner))).await;
    same("a nested transaction").await;
    // A key with a lease is not cached, because it could expire without the proxy noticing.
    let lease = cluster.client.grant(60).await.unwrap().id;
    owner.put_with(pb::PutRequest { lease, ..client::Op::put("k", "5") }).await;
    assert!(!owner.is_cached("k"));
    assert_eq!(owner.value("k").await, Some("5".into()));
    assert!(!owner.is_cached("k"));
    cluster.client.revoke(lease).await.unwrap();
    assert_eq!(owner.value("k").await, None);
    cluster.stop().await;
}

#[tokio::test]
async fn a_claim_is_released_when_another_proxy_writes() {
    let cluster = Cluster::start().await;
    let (one, other) = (cluster.owner().await, cluster.owner().await);
    for key in ["a", "b", "c", "d"] {
        one.put(key, "0").await;
        assert_eq!(one.value(key).await, Some("0".into()));
    }
    // A read through another proxy does not affect the claim.
    assert_eq!(other.value("a").await, Some("0".into()));
    assert!(one.is_cached("a") && !other.is_cached("a"));
    other.put("a", "1").await;
    assert_eq!(one.value("a").await, Some("1".into()));
    assert!(!one.is_cached("a"), "the proxy should not claim the key again immediately");
    other.delete(client::Op::delete("b")).await;
    assert_eq!(one.value("b").await, None);
    let answer = other.txn(client::Txn::new().and_then(put("c", "1")).and_then(put("d", "1"))).await;
    let revision = answer.header.unwrap().revision;
    for key in ["c", "d"] {
        let seen = one.read(get(key)).await;
        assert_eq!((&seen.kvs[0].value[..], seen.kvs[0].mod_revision), (&b"1"[..], revision));
    }
    assert_eq!(cluster.claims().await, Vec::<String>::new());
    // Swap roles: the second proxy claims the keys, and the first one writes.
    for key in ["a", "b", "c", "d"] {
        WAIT.until("the second proxy's claim", async || {
            other.read(get(key)).await.count < 2 && other.is_cached(key)
        })
        .await;
    }
    one.put("a", "2").await;
    assert_eq!(other.value("a").await, Some("2".into()));
    cluster.stop().await;
}

#[tokio::test]
async fn range_deletions_are_visible_through_all_proxies() {
    let cluster = Cluster::start().await;
    let from = |key: &str| pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    let inner = |request| {
        let operation = Request::RequestDeleteRange(request);
        client::Txn::new().and_then(operation).build()
    };
    for (name, request, is_txn) in [
        ("a prefix", prefix("k"), false),
        ("all from a key on", from("k1"), false),
        ("everything", prefix(""), false),
        ("everything from before the claims", from("a"), false),
        ("in a transaction", prefix("k"), true),
        ("everything in a transaction", prefix(""), true),
    ] {
        let (one, other) = (cluster.owner().await, cluster.owner().await);
        for (number, owner) in [&one, &other, &one, &other].into_iter().enumerate() {
            let key = format!("k{}", number + 1);
            owner.put(&key, "v").await;
            WAIT.until("a claim", async || owner.value(&key).await.is_some() && owner.is_cached(&key)).await;
        }
        one.put("j", "v").await;
        one.value("j").await;
        if is_txn {
            one.txn(inner(request.clone())).await;
        } else {
            let deleted = one.delete(request.clone()).await.deleted;
            assert!(deleted >= 4, "{name}: {deleted}");
        }
        for number in 1..=4 {
            for owner in [&one, &other] {
                assert_eq!(owner.value(&format!("k{number}")).await, None, "{name}");
            }
        }
        // Claims whose claim keys were deleted with the range are no longer valid.
        for number in 1..=4 {
            let key = format!("k{number}");
            other.put(&key, "again").await;
            assert_eq!(one.value(&key).await, Some("again".into()), "{name}");
            one.put(&key, "and again").await;
            assert_eq!(other.value(&key).await, Some("and again".into()), "{name}");
        }
        let survives = request.key.starts_with(b"k");
        assert_eq!(one.value("j").await.is_some(), survives, "{name}");
        one.delete(prefix("")).await;
    }
    cluster.stop().await;
}

#[tokio::test]
async fn transactions_are_evaluated_as_the_cluster_does() {
    use client::Condition as C;
    use proto::etcdserverpb::compare::CompareResult::{Equal, Greater, Less, NotEqual};
    let cluster = Cluster::start().await;
    let owner = cluster.owner().await;
    owner.put("k", "b").await;
    let revision = owner.put("k", "c").await;
    for key in ["k", "none"] {
        owner.read(get(key)).await;
        assert!(owner.is_cached(key));
    }
    let mut compares = Vec::new();
    for key in ["k", "none"] {
        for result in [Equal, Greater, Less, NotEqual] {
            for number in [0, 1, 2, 3, revision - 1, revision, revision + 1] {
                compares.push(C::create_revision(key, result, number));
                compares.push(C::mod_revision(key, result, number));
                compares.push(C::key_version(key, result, number));
                compares.push(C::lease(key, result, number));
            }
            for value in ["", "a", "b", "c", "d"] {
                compares.push(C::value(key, result, value));
            }
        }
    }
    for compare in compares {
        let txn = client::Txn::new()
            .when(compare)
            .and_then(read("k"))
            .or_else(read("none"))
            .or_else(Request::RequestRange(pb::RangeRequest { keys_only: true, ..get("k") }))
            .build();
        let evaluated = owner
            .leasing
            .claims
            .lock()
            .evaluate(&txn, Instant::now())
            .expect("the transaction should be evaluated locally");
        let there = cluster.client.call(txn.clone()).await.unwrap();
        assert_eq!(evaluated, there, "{txn:?}");
    }
    for request in [
        pb::RangeRequest { count_only: true, ..get("k") },
        pb::RangeRequest { keys_only: true, ..get("k") },
        pb::RangeRequest { limit: 1, sort_order: 2, sort_target: 3, ..get("k") },
        pb::RangeRequest { min_mod_revision: revision + 1, ..get("k") },
        pb::RangeRequest { max_mod_revision: revision, ..get("k") },
        pb::RangeRequest { min_create_revision: revision, ..get("k") },
        pb::RangeRequest { max_create_revision: 1, ..get("none") },
    ] {
        let Read::Cached(answer) = owner.leasing.claims.lock().read(&request, Instant::now()) else {
            panic!("the read was not served from memory: {request:?}")
        };
        assert_eq!(answer, cluster.client.call(request.clone()).await.unwrap(), "{request:?}");
    }
    let not_here = [
        client::Txn::new().and_then(read("unknown")).build(),
        client::Txn::new().when(C::key_version("unknown", Equal, 0)).and_then(read("k")).build(),
        client::Txn::new().when(C::key_version("k", Equal, 2)).and_then(put("k", "x")).build(),
        client::Txn::new()
            .when(pb::Compare { range_end: "\0".into(), ..C::key_version("k", Equal, 2) })
            .build(),
        client::Txn::new().build(),
    ];
    for txn in not_here {
        assert_eq!(owner.leasing.claims.lock().evaluate(&txn, Instant::now()), None, "{txn:?}");
    }
    // The branch that is not executed may contain writes.
    let update = client::Txn::new()
        .when(C::mod_revision("k", Equal, revision - 1))
        .and_then(put("k", "x"))
        .or_else(read("k"));
    let answer = owner.txn(update).await;
    assert!(!answer.succeeded && cluster.value("k").await == Some("c".into()));
    cluster.stop().await;
}

/// Every read sees all writes that were acknowledged before it, through any proxy, and no write is applied twice.
#[tokio::test]
async fn reads_are_linearizable_while_all_proxies_write() {
    const KEYS: usize = 4;
    const WRITES: u64 = 40;
    let cluster = Cluster::start().await;
    let owners = Arc::new([cluster.owner().await, cluster.owner().await, cluster.owner().await]);
    let counters = || Arc::new([const { AtomicU64::new(0) }; KEYS]);
    let (begun, acknowledged) = (counters(), counters());
    let writers = (0..KEYS).map(|number| {
        let (owners, begun, acknowledged) = (owners.clone(), begun.clone(), acknowledged.clone());
        async move {
            let key = format!("k{number}");
            for value in 1..=WRITES {
                let owner = &owners[(value as usize + number) % 3];
                begun[number].store(value, Ordering::SeqCst);
                match value % 3 {
                    0 => drop(owner.put(&key, &value.to_string()).await),
                    1 => {
                        let compare = client::Condition::create_revision(
                            key.clone(),
                            proto::etcdserverpb::compare::CompareResult::Greater,
                            -1,
                        );
                        let txn = client::Txn::new().when(compare).and_then(put(&key, &value.to_string()));
                        assert!(owner.txn(txn).await.succeeded);
                    }
                    _ => {
                        let range = prefix(&key);
                        let txn = client::Txn::new()
                            .and_then(put(&format!("x{number}"), "x"))
                            .and_then(Request::RequestDeleteRange(prefix(&format!("y{number}"))))
                            .build();
                        owner.txn(txn).await;
                        owner.delete(range).await;
                        owner.put(&key, &value.to_string()).await;
                    }
                }
                acknowledged[number].store(value, Ordering::SeqCst);
            }
        }
    });
    let writers = join_all(writers);
    let readers = (0..6).map(|reader| {
        let (owners, begun, acknowledged) = (owners.clone(), begun.clone(), acknowledged.clone());
        async move {
            let mut round = reader;
            while acknowledged.iter().any(|done| done.load(Ordering::SeqCst) < WRITES) {
                round += 1;
                let (number, owner) = (round % KEYS, &owners[reader % 3]);
                let key = format!("k{number}");
                let before = acknowledged[number].load(Ordering::SeqCst);
                let seen = match round % 4 {
                    0 => {
                        let answer = owner.txn(client::Txn::new().and_then(read(&key))).await;
                        requests::found(answer)
                            .next()
                            .map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
                    }
                    _ => owner.value(&key).await,
                };
                let after = begun[number].load(Ordering::SeqCst);
                // Every third write deletes the key first.
                let seen = seen.map(|text| text.parse::<u64>().unwrap());
                let may_be_gone = (before + 1..=after).any(|value| value % 3 == 2) || before == 0;
                match seen {
                    Some(seen) => assert!((before..=after).contains(&seen), "{before} {seen} {after}"),
                    None => assert!(may_be_gone, "{key} is gone between {before} and {after}"),
                }
                tokio::task::yield_now().await;
            }
        }
    });
    let readers = join_all(readers);
    timeout(3 * TEST_TIMEOUT, async { tokio::join!(writers, readers) })
        .await
        .expect("the readers and writers should finish");
    WAIT.until("reads from memory", async || {
        owners[0].value("k0").await;
        owners[0].is_cached("k0")
    })
    .await;
    for number in 0..KEYS {
        let kv = cluster.client.kv().get(format!("k{number}")).await.unwrap().kvs.remove(0);
        assert_eq!((&kv.value[..], kv.version), (WRITES.to_string().as_bytes(), 3));
    }
    cluster.stop().await;
}

/// A range deletion also revokes this proxy's untracked claims, which remain when a read is canceled before its
/// response arrives. If the deletion were canceled too, it could be applied at any later time, and the proxy could not
/// end a claim that it does not track.
#[tokio::test]
async fn a_range_deletion_revokes_untracked_claims() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner().await;
    cluster.put("k1", "1").await;
    let lease = owner.leasing.claims.lock().lease();
    let claim = requests::acquire(&"l/".into(), &"k1".into(), lease);
    assert!(cluster.client.call(claim).await.unwrap().succeeded);
    assert_eq!(cluster.claims().await, ["k1"]);
    assert_eq!(owner.delete(prefix("k")).await.deleted, 1);
    assert_eq!(cluster.claims().await, Vec::<String>::new());
    cluster.stop().await;
}

#[tokio::test]
async fn clearing_the_cache_ends_the_session() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner().await;
    owner.put("k", "1").await;
    owner.read(get("k")).await;
    let lease = owner.leasing.claims.lock().lease();
    owner.leasing.forget();
    assert!(!owner.is_cached("k"));
    assert_eq!(owner.value("k").await, Some("1".into()), "the read should go to the cluster");
    WAIT.until("another session", async || ![0, lease].contains(&owner.leasing.claims.lock().lease())).await;
    WAIT.until("a claim", async || owner.value("k").await.is_some() && owner.is_cached("k")).await;
    cluster.stop().await;
}

/// A canceled write may still be applied, so the value cached before it must not be served.
#[tokio::test]
async fn a_write_without_an_outcome_ends_the_claim() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner().await;
    for round in 0..20 {
        let value = round.to_string();
        WAIT.until("a claim", async || {
            owner.read(get("k")).await;
            owner.is_cached("k")
        })
        .await;
        {
            let write = owner.leasing.put(&owner.client, client::Op::put("k", value.clone()));
            tokio::pin!(write);
            // Send the write, and cancel it before the response arrives.
            let cancel_after = Duration::from_micros(50 * round);
            if timeout(cancel_after, &mut write).await.is_ok() {
                continue;
            }
        }
        assert!(!owner.is_cached("k"));
        for _ in 0..5 {
            // The write may be applied between the two reads, but the second read must never be older than the first.
            let number = |value: Option<String>| value.map(|text| text.parse::<u64>().unwrap());
            let there = number(cluster.value("k").await);
            let seen = number(owner.value("k").await);
            assert!(seen >= there, "round {round}: {seen:?} after {there:?}");
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn claims_of_a_crashed_proxy_expire_after_its_ttl() {
    let cluster = Cluster::start().await;
    let ttl = Duration::from_secs(1);
    let (dead, other) = (cluster.owner_with("", ttl).await, cluster.owner().await);
    assert_eq!(dead.value("k").await, None);
    assert!(dead.is_cached("k"));
    dead.die();
    let begun = Instant::now();
    other.put("k", "1").await;
    // The crashed proxy stops serving its cached value before another proxy is allowed to write.
    assert!(!dead.is_cached("k"));
    assert!(begun.elapsed() < TEST_TIMEOUT);
    assert_eq!(dead.value("k").await, Some("1".into()));
    cluster.stop().await;
}

#[tokio::test]
async fn a_lost_session_is_replaced() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner_with("", Duration::from_secs(2)).await;
    owner.put("k", "1").await;
    owner.value("k").await;
    assert!(owner.is_cached("k"));
    let lease = owner.leasing.claims.lock().lease();
    cluster.client.revoke(lease).await.unwrap();
    cluster.put("k", "2").await;
    WAIT.until("the claim to end", async || !owner.is_cached("k")).await;
    assert_eq!(owner.value("k").await, Some("2".into()));
    WAIT.until("a new session", async || {
        !matches!(owner.leasing.claims.lock().lease(), 0) && { owner.leasing.claims.lock().lease() != lease }
    })
    .await;
    WAIT.until("a new claim", async || {
        owner.read(get("k")).await;
        owner.is_cached("k")
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn only_plain_reads_of_unleased_keys_claim() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner_with("n/", Duration::from_secs(60)).await;
    let lease = cluster.client.grant(60).await.unwrap().id;
    let leased = pb::PutRequest { lease, ..client::Op::put("leased", "v") };
    owner.put_with(leased).await;
    owner.put("plain", "v").await;
    for (request, claimed) in [
        (get("leased"), false),
        (get("l/plain"), false),
        (pb::RangeRequest { range_end: "\0".into(), ..get("plain") }, false),
        (pb::RangeRequest { revision: 1, ..get("plain") }, false),
        (pb::RangeRequest { serializable: true, ..get("plain") }, false),
        (get("plain"), true),
    ] {
        // Only the effect on the claims matters here, not the response.
        let _ = owner.leasing.range(&owner.client, true, request.clone()).await;
        assert_eq!(!owner.leasing.claims.lock().held().is_empty(), claimed, "{request:?}");
    }
    // Claim keys are stored inside the namespace.
    let claims = pb::RangeRequest { range_end: "n/l0".into(), ..get("n/l/") };
    let found = cluster.client.call(claims).await.unwrap().kvs;
    assert_eq!(found.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"n/l/plain"]);
    let with_token = owner.leasing.range(&owner.client, false, get("plain")).await.unwrap();
    assert_eq!(with_token.count, 1);
    cluster.stop().await;
}

/// Once authentication is enabled, anonymous clients get no cached values, and old claims do not block writes.
#[tokio::test]
async fn enabling_authentication_ends_the_session() {
    let cluster = Cluster::start().await;
    let owner = cluster.owner_with("", Duration::from_secs(2)).await;
    owner.put("k", "1").await;
    owner.value("k").await;
    assert!(owner.is_cached("k"));
    let client = &cluster.client;
    client.call(pb::AuthRoleAddRequest { name: "root".into() }).await.unwrap();
    let (name, password) = ("root".to_owned(), "p".to_owned());
    let user =
        pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
    client.call(user).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    client.call(grant).await.unwrap();
    client.call(pb::AuthEnableRequest {}).await.unwrap();
    WAIT.until("the cached value to be dropped", async || !owner.is_cached("k")).await;
    let refused = owner.leasing.range(&owner.client, true, get("k")).await.unwrap_err();
    assert!(refused.is_server("user name is empty"), "{refused}");
    let token = client.call(pb::AuthenticateRequest { name, password }).await.unwrap().token;
    let root = owner.client.with_token(&token);
    let write = owner.leasing.put(&root, client::Op::put("k", "2"));
    timeout(TEST_TIMEOUT, write).await.expect("the old claim should not block the write").unwrap();
    let seen = owner.leasing.range(&root, false, get("k")).await.unwrap();
    assert_eq!(value_of(seen), Some("2".into()));
    assert!(!owner.is_cached("k"));
    cluster.stop().await;
}
