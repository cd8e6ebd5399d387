//! Runs the same scripts against upstream etcd and against retcd in the same compatibility mode. Apart from IDs,
//! addresses and times, the responses must be equal or be listed in `known-differences.tsv`.
//!
//! The JSON gateway is compared with responses recorded from etcd's own releases ([`interop::recorded`]).
//!
//! `RETCD_SUBJECT=<program>` tests another server. With it, `RETCD_KNOWN=no` also reports the known differences.

use anyhow::Context;
use interop::known::Known;
use interop::member::Member;
use interop::programs::{etcd_version, oracle, subject, subject_as, upstream, upstream_binary};
use interop::recorded;
use interop::script::{Entry, Script, compare};
use interop::{block_on, scripts};

fn known() -> Known {
    match std::env::var("RETCD_KNOWN").as_deref() {
        Ok("no") => Known::nothing(),
        _ => Known::load().expect("the list of known differences is well formed").of(&["server"]),
    }
}

/// Defines a test that runs a script against a new member of each server, and compares the responses.
macro_rules! differential {
    ($($name:ident: $module:ident, $script:ident;)*) => {$(
        #[test]
        fn $name() -> anyhow::Result<()> {
            let expected = run!(oracle(), $module, $script).context("the real server")?;
            let found = run!(subject(), $module, $script).context("the server under test")?;
            compare(&expected, &found, &known())
        }
    )*
        /// Runs all scripts against upstream etcd only, and returns their entries.
        fn all_entries() -> anyhow::Result<Vec<Entry>> {
            let mut entries = Vec::new();
            $(entries.extend(run!(oracle(), $module, $script)?);)*
            Ok(entries)
        }
    };
}

macro_rules! run {
    ($program:expr, $module:ident, $script:ident) => {{
        // At the default bcrypt cost, logins would take most of the time.
        let member = Member::start(&$program, &["--bcrypt-cost", "4"])?;
        block_on(async {
            let mut script = Script::connect(&member, upstream_binary(etcd_version(), "etcdctl")).await?;
            scripts::$module::$script(&mut script).await?;
            anyhow::Ok(script.into_entries())
        })
    }};
}

differential! {
    puts: kv, puts;
    deletes: kv, deletes;
    ranges: kv, ranges;
    compaction: kv, compaction;
    txn_compares: txn, compares;
    txn_operations: txn, operations;
    txn_refusals: txn, refusals;
    watch_events: watch, events;
    watch_control: watch, control;
    watch_compacted: watch, compacted;
    watch_fragments: watch, fragments;
    lease_basics: lease, basics;
    lease_keep_alive: lease, keep_alive;
    lock: locks, lock;
    election: locks, election;
    maintenance: maintenance, basics;
    alarms: maintenance, alarms;
    wire_faults: wire, faults;
    http_endpoints: http, endpoints;
    ctl_keys: ctl_data, keys;
    ctl_txns: ctl_data, txns;
    ctl_leases: ctl_data, leases;
    ctl_maintenance: ctl_cluster, maintenance;
    ctl_command_line: ctl_cluster, command_line;
    ctl_sessions: ctl_concurrency, sessions;
    ctl_formats: ctl_formats, formats;
    ctl_endless: ctl_formats, endless;
    ctl_mistakes: ctl_formats, mistakes;
    ctl_surroundings: ctl_formats, surroundings;
    ctl_users_and_roles: ctl_auth, users_and_roles;
    ctl_logins: ctl_auth, logins;
    ctl_typed: ctl_auth, typed;
}

/// The scripts have the required minimum number of entries, and the known differences refer to existing entries.
#[test]
fn the_script_and_its_exceptions_are_sound() -> anyhow::Result<()> {
    let entries = all_entries()?;
    let names: Vec<_> = entries.iter().map(|entry| entry.name.as_str()).collect();
    println!("{} interactions", names.len());
    assert!(names.len() >= 150, "only {} interactions", names.len());
    let known = Known::load()?.of(&["server", "etcdctl", "etcdctl-3.5"]);
    let unused = known.unused(&names);
    assert!(unused.is_empty(), "known differences of entries that do not exist: {unused:?}");
    Ok(())
}

/// Defines a test that runs a script against each generation of the gateway, and compares with the recorded responses.
macro_rules! gateway {
    ($($name:ident: $script:ident;)*) => {$(
        #[test]
        fn $name() -> anyhow::Result<()> {
            for version in ["3.5", "3.7"] {
                let file = recorded::file(version, stringify!($script));
                if recorded::is_wanted() {
                    let official = upstream(version);
                    recorded::write(&file, &run!(official, gateway, $script)?)?;
                    continue;
                }
                let found = run!(subject_as(version), gateway, $script).context("the server under test")?;
                compare(&recorded::read(&file)?, &found, &known()).with_context(|| format!("as {version}"))?;
            }
            Ok(())
        }
    )*};
}

gateway! {
    gateway_routes: routes;
    gateway_forms: forms;
    gateway_surroundings: surroundings;
    gateway_streams: streams;
    gateway_users: users;
}
