//! The Rust client under faults, against retcd and etcd: directly, behind HAProxy in HTTP and TCP mode, and behind nginx
//! at the same time.
//!
//! All clients log in with a password, and their tokens expire throughout. `RETCD_CLIENT_FAULTS` sets the number of faults.
//! `RETCD_FAULT_SEED` sets the seed, which also selects the first fault.

mod application;
mod balancer;
mod endpoints;
mod faults;
mod ledger;
mod load;
mod relay;
mod scale;

use std::time::Instant;

use anyhow::{Context as _, Result};
use client::{Client, ClientBuilder};
use interop::cluster::WAIT_TIMEOUT;
use interop::number;
use interop::programs::{Program, oracle, subject};

use faults::{Fault, Scenario};

#[test]
fn locks_leases_and_watches_survive_faults_of_retcd() -> Result<()> {
    run(&subject())
}

#[test]
fn locks_leases_and_watches_survive_faults_of_etcd() -> Result<()> {
    run(&oracle())
}

fn run(program: &Program) -> Result<()> {
    let seed = number("RETCD_FAULT_SEED", 1)?;
    let mut scenario = Scenario::start(program, seed)?;

    // By default, this is each fault once, apart from the slow pause.
    let first = seed.saturating_sub(1) as usize % Fault::ALL.len();
    let faults = Fault::ALL.into_iter().cycle().skip(first);
    for fault in faults.take(number("RETCD_CLIENT_FAULTS", 6)? as usize) {
        let started = Instant::now();
        scenario.survive(fault).with_context(|| format!("{fault:?}"))?;
        println!("{fault:?}: {:.1?}", started.elapsed());
    }
    scenario.load.finish_work()?;

    for (application, lost_responses) in scenario.load.applications.iter().zip(scenario.load.check_writes()?)
    {
        let state = application.state();
        println!(
            "{}: {} acknowledged writes, {lost_responses} lost responses, {} fenced writes, {} lost sessions",
            application.route,
            state.ledger.acknowledged(),
            state.fenced_writes,
            state.lost_sessions
        );
    }
    Ok(())
}

fn builder(endpoints: &[String]) -> ClientBuilder {
    Client::builder(endpoints).dial_timeout(WAIT_TIMEOUT).password("root", "secret")
}

async fn enable_auth(endpoints: &[String]) -> Result<Client> {
    let root = builder(endpoints).connect().await?;
    root.user_add("root", "secret").await?;
    root.user_grant_role("root", "root").await?;
    root.auth_enable().await?;
    Ok(root)
}
