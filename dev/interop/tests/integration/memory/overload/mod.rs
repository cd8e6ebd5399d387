//! Overloads every RPC of a member with a memory limit, while a second client makes small requests.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `RETCD_OVERLOAD_CALLERS` | The number of concurrent callers. 300 ask for more than 256 MiB | 2 |
//! | `RETCD_OVERLOAD_MIB` | The limit. As root, a cgroup enforces it | 256 |
//! | `RETCD_OVERLOAD_SEED` | Selects which callers are slow or stall | 1 |
//! | `RETCD_OVERLOAD_METHODS` | Runs only the methods whose names contain this text | |

mod caller;
mod cases;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::services::methods::METHODS;
use bench::cgroup::Cgroup;
use bench::{heavy, process};
use futures_util::future::join_all;
use interop::block_on;
use interop::cluster::ask;
use interop::member::Member;
use interop::programs::subject;
use json_api::routes;
use proto::etcdserverpb as pb;

use self::caller::{Behaviour, Call, Route};
use self::cases::{LEASE, VALUE_BYTES};

const PUT: &str = "/etcdserverpb.KV/Put";
const ROUND_TIMEOUT: Duration = Duration::from_secs(300);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// With this much memory per caller, nothing may be refused.
const AMPLE_MIB: usize = 12;

#[derive(Clone, Copy)]
struct Settings {
    callers: usize,
    limit_mib: usize,
    seed: usize,
}

/// One case of one method, on one route.
#[derive(Debug)]
struct Round<'a> {
    method: &'a str,
    case: usize,
    route: &'a Route,
}

impl Round<'_> {
    /// Runs all callers at once. Returns the errors of those that failed.
    async fn overload(&self, authority: &str, settings: Settings) -> anyhow::Result<Vec<String>> {
        let case = |caller| cases::of(self.method, caller).swap_remove(self.case);
        let behaviour = |caller| match BuildHasherDefault::<DefaultHasher>::new().hash_one((
            settings.seed,
            self.method,
            caller,
        )) % 20
        {
            _ if caller == 0 => Behaviour::Prompt,
            0 => Behaviour::Prompt,
            1 => Behaviour::Slow,
            2 => Behaviour::StopsSending,
            _ => Behaviour::StopsReading,
        };

        let callers = 0..settings.callers.min(case(0).max_callers);
        let calls = callers.map(|caller| Call::run(authority, self.route, case(caller), behaviour(caller)));
        let outcomes = tokio::time::timeout(ROUND_TIMEOUT, join_all(calls)).await?;
        let is_valid = case(0).is_valid;
        Ok(outcomes
            .into_iter()
            .filter_map(Result::err)
            .filter(|_| is_valid)
            .map(|error| error.to_string())
            .collect())
    }

    fn check(&self, member: &Member, settings: Settings) -> anyhow::Result<()> {
        let authority = member.authority();
        let mut peak_mib = 0;
        let begun = Instant::now();
        let errors = std::thread::scope(|scope| {
            let load = scope.spawn(|| block_on(self.overload(&authority, settings)));
            while !load.is_finished() {
                probe(member).context("the second client failed")?;
                peak_mib =
                    peak_mib.max(process::memory(member.pid().context("no process")?)?.anon_bytes >> 20);
                std::thread::sleep(PROBE_INTERVAL);
            }
            load.join().unwrap()
        })?;
        println!(
            "{:?} {}: {:.1?}, {peak_mib} MiB, {} failed {:?}",
            self.route,
            self.case,
            begun.elapsed(),
            errors.len(),
            errors.first()
        );

        ensure!(peak_mib < settings.limit_mib as u64 && errors.len() < settings.callers);
        if settings.limit_mib >= AMPLE_MIB * settings.callers {
            ensure!(errors.is_empty() && member.metric("retcd_memory_refused_requests_total")? == 0.0);
        }
        Ok(())
    }
}

/// Makes a small write, a small read and a lease renewal.
fn probe(member: &Member) -> anyhow::Result<()> {
    ask::<pb::PutResponse>(member, PUT, &heavy::put("small".to_owned(), 1000))?;
    ensure!(
        ask::<pb::RangeResponse>(member, "/etcdserverpb.KV/Range", &client::Op::get("small"))?.count == 1
    );

    let renewal = pb::LeaseKeepAliveRequest { id: LEASE };
    ensure!(
        ask::<pb::LeaseKeepAliveResponse>(member, "/etcdserverpb.Lease/LeaseKeepAlive", &renewal)?.ttl > 0
    );
    Ok(())
}

fn write_large_values(member: &Member, callers: usize) -> anyhow::Result<()> {
    for caller in 0..callers {
        ask::<pb::PutResponse>(member, PUT, &heavy::put(cases::key_of(caller), VALUE_BYTES))?;
    }
    Ok(())
}

#[test]
fn a_member_survives_an_overload_of_every_rpc() -> anyhow::Result<()> {
    let variable = |name| std::env::var(format!("RETCD_OVERLOAD_{name}"));
    let number = |name, default: usize| variable(name).map_or(Ok(default), |text| text.parse());
    let settings =
        Settings { callers: number("CALLERS", 2)?, limit_mib: number("MIB", 256)?, seed: number("SEED", 1)? };

    let cgroup = Cgroup::create((settings.limit_mib as u64) << 20).ok();
    let limit = format!("--memory-limit={}MiB", settings.limit_mib);
    let member = Member::start(
        &subject(),
        &[&limit, "--election-timeout=10000", "--quota-backend-bytes=8000000000", "--bcrypt-cost=4"],
    )?;
    if let Some(cgroup) = &cgroup {
        cgroup.add(member.pid().context("no process")?)?;
    }

    let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 600 };
    ask::<pb::LeaseGrantResponse>(&member, "/etcdserverpb.Lease/LeaseGrant", &grant)?;
    for number in 0..10 {
        let put =
            pb::PutRequest { lease: LEASE, ..heavy::put(number.to_string().repeat(VALUE_BYTES / 10), 0) };
        ask::<pb::PutResponse>(&member, PUT, &put)?;
    }

    // The large writes come last, so that the database is smaller when it is hashed and defragmented.
    let mut has_values = false;
    for info in METHODS.iter().rev() {
        let method = format!("{}.{}", info.service.rsplit('.').next().unwrap_or_default(), info.method);
        if !method.contains(&variable("METHODS").unwrap_or_default()) {
            continue;
        }

        let path = format!("/{}/{}", info.service, info.method);
        let json = routes::paths().find(|json| routes::find(json).is_some_and(|route| route.method == path));
        for route in [Route::Grpc(path)].into_iter().chain(json.map(Route::Json)) {
            if !has_values {
                write_large_values(&member, settings.callers)?;
            }
            for case in 0..cases::of(&method, 0).len() {
                let round = Round { method: &method, case, route: &route };
                round.check(&member, settings).with_context(|| format!("{round:?}"))?;
            }
            has_values = !matches!(info.method, "Put" | "DeleteRange");
        }
    }
    Ok(())
}
