//! Runs each procedure on etcd, on retcd and on a mixed cluster. `docs/develop/testing.md` lists the settings.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use interop::programs::etcd_version;
use serde_json::{Value, json};

use super::outcome::{Fault, Outcome, Product};
use super::procedure::{NODES, Procedure};
use super::{drill, seeds};

/// Procedures whose results depend on no race: growing after each offline auth command (19, 77), one member restored
/// without identity flags (63), and all members restored with a new token (66).
const DEFAULT_SEEDS: &str = "19,63,66,77";

struct Report {
    product: Product,
    outcome: Outcome,
    has_failed: bool,
}

fn products() -> anyhow::Result<Vec<Product>> {
    let Ok(list) = std::env::var("RETCD_DRILL_PRODUCTS") else { return Ok(Product::ALL.to_vec()) };
    let find = |name| Product::ALL.into_iter().find(|product| product.name() == name);
    list.split(',')
        .map(|name| find(name).context("RETCD_DRILL_PRODUCTS must look like etcd,retcd,mixed"))
        .collect()
}

fn baseline_file(seed: u64) -> Option<PathBuf> {
    let dir = std::env::var_os("RETCD_DRILL_BASELINE")?;
    Some(Path::new(&dir).join(format!("{}-{seed}.json", etcd_version())))
}

/// Returns etcd's outcome from an earlier run, unless the seed now generates another procedure.
fn load_baseline(seed: u64, procedure: &Procedure) -> Option<Outcome> {
    let mut stored: Value = serde_json::from_slice(&std::fs::read(baseline_file(seed)?).ok()?).ok()?;
    Outcome::from_json(stored["outcome"].take()).filter(|_| stored["procedure"] == format!("{procedure:?}"))
}

fn save_baseline(seed: u64, procedure: &Procedure, outcome: &Outcome) -> anyhow::Result<()> {
    let Some(file) = baseline_file(seed) else { return Ok(()) };
    file.parent().map(std::fs::create_dir_all).transpose()?;

    let stored = json!({"procedure": format!("{procedure:?}"), "outcome": outcome.to_json()});
    Ok(std::fs::write(file, stored.to_string())?)
}

/// Copies the journal and the server logs out of a drill's directory, and returns their new directory.
fn keep_logs(dir: &Path) -> anyhow::Result<PathBuf> {
    let logs = std::env::var_os("RETCD_TEST_LOGS").map_or_else(std::env::temp_dir, PathBuf::from);
    let kept = logs.join(dir.file_name().unwrap_or_default()).with_extension("logs");
    std::fs::create_dir_all(&kept)?;

    std::fs::copy(dir.join("journal"), kept.join("journal"))?;
    for number in 0..NODES {
        std::fs::copy(dir.join(format!("n{number}/log")), kept.join(format!("n{number}.log")))?;
    }
    Ok(kept)
}

/// Runs `work` on one thread per input, and returns the results in the order of the inputs.
fn in_parallel<I: Send, T: Send>(
    inputs: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = inputs.into_iter().map(|input| scope.spawn(|| work(input))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a drill has panicked")).collect()
    })
}

fn run_seed(seed: u64, products: &[Product]) -> anyhow::Result<Vec<Report>> {
    let procedure = Procedure::new(seed);
    let Some(incident) = procedure.incidents.last() else { return Ok(Vec::new()) };
    let title = format!(
        "{:?} of {:?}, others {:?}, {:?}",
        incident.action, incident.targets, incident.others, incident.order
    );
    let mut baseline = load_baseline(seed, &procedure);

    let mut reports = Vec::new();
    let mut pending: Vec<_> = Product::ALL.into_iter().filter(|product| products.contains(product)).collect();
    if let (Some(Product::Etcd), Some(outcome)) = (pending.first(), &baseline) {
        reports.push(Report { product: pending.remove(0), outcome: outcome.clone(), has_failed: false });
    }

    let runs = in_parallel(pending, |product| {
        let mut dir =
            tempfile::Builder::new().prefix(&format!("drill-{seed}-{}-", product.name())).tempdir()?;
        dir.disable_cleanup(std::env::var_os("RETCD_KEEP").is_some());

        let begun = Instant::now();
        let outcome = drill::run(dir.path(), &procedure, product);
        Ok((product, outcome, dir, begun.elapsed()))
    })?;

    for (product, outcome, dir, took) in runs {
        let failure = outcome.failure(product, &procedure, baseline.as_ref());
        let verdict = match &failure {
            Some(failure) => format!("FAILED ({failure}, see {})", keep_logs(dir.path())?.display()),
            None => "passed".to_owned(),
        };
        println!("seed {seed} on {} {verdict} in {took:.0?}: {title}: {outcome}", product.name());

        if product == Product::Etcd && failure.is_none() {
            save_baseline(seed, &procedure, &outcome)?;
            baseline = Some(outcome.clone());
        }
        reports.push(Report { product, outcome, has_failed: failure.is_some() });
    }
    Ok(reports)
}

fn print_summary(product: Product, reports: &[Report]) {
    let outcomes = || reports.iter().filter(|report| report.product == product).map(|report| &report.outcome);
    let faults = Fault::ALL.map(|fault| {
        format!("{fault:?} {}", outcomes().filter(|outcome| outcome.faults.contains_key(&fault)).count())
    });

    println!(
        "{}: {} procedures, {} required writes, {} needed a remedy, {} had wrong data; {}",
        product.name(),
        outcomes().count(),
        outcomes().map(|outcome| outcome.required_writes).sum::<usize>(),
        outcomes().filter(|outcome| outcome.needed_help).count(),
        outcomes().filter(|outcome| outcome.has_wrong_data()).count(),
        faults.join(", ")
    );
}

#[test]
fn recovery_drills_end_in_one_cluster_with_the_wanted_data() -> anyhow::Result<()> {
    let seeds = seeds("RETCD_DRILL_SEEDS", DEFAULT_SEEDS)?;
    let products = products()?;
    let jobs = interop::number("RETCD_DRILL_JOBS", 4)?.max(1);

    let next = AtomicUsize::new(0);
    let by_job = in_parallel(0..jobs, |_| {
        let mut reports = Vec::new();
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            reports.extend(run_seed(*seed, &products)?);
        }
        Ok(reports)
    })?;
    let reports: Vec<_> = by_job.into_iter().flatten().collect();

    products.iter().for_each(|product| print_summary(*product, &reports));
    let failures = reports.iter().filter(|report| report.has_failed).count();
    ensure!(failures == 0, "{failures} drills have failed");
    Ok(())
}
