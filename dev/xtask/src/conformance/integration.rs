//! Runs etcd's `tests/integration`, with server processes in place of the servers that it embeds.

use anyhow::Result;

use super::expected::Expected;
use super::package::{Package, output_dir};
use super::{INTEGRATION_PASSES, Options, run_tests};
use crate::process::{self, command};

/// The packages whose tests get their servers from the test framework. The others test etcd's Go libraries.
const PACKAGES: [&str; 9] = [
    "go.etcd.io/etcd/tests/v3/integration",
    "go.etcd.io/etcd/tests/v3/integration/clientv3",
    "go.etcd.io/etcd/tests/v3/integration/clientv3/concurrency",
    "go.etcd.io/etcd/tests/v3/integration/clientv3/connectivity",
    "go.etcd.io/etcd/tests/v3/integration/clientv3/experimental/recipes",
    "go.etcd.io/etcd/tests/v3/integration/clientv3/lease",
    "go.etcd.io/etcd/tests/v3/integration/clientv3/naming",
    "go.etcd.io/etcd/tests/v3/integration/clientv3/watch",
    "go.etcd.io/etcd/tests/v3/integration/proxy/grpcproxy",
];

pub fn run(options: &Options) -> Result<()> {
    let table = std::fs::read_to_string("tools/conformance/etcd/integration.tsv")?;
    let expected = Expected::parse(&table)?;
    let binaries = options.binaries.prepare()?;

    let module = output_dir().join("adapted-module");
    if module.exists() {
        std::fs::remove_dir_all(&module)?;
    }
    std::fs::create_dir_all(output_dir())?;
    process::run(command("tools/conformance/etcd/adapt").arg(&module))?;

    let mut packages = Vec::new();
    for import_path in PACKAGES {
        let mut package = Package::build(&module, import_path, &[])?;
        package.run_in_source_dir();
        packages.push(package);
    }

    run_tests(&packages, &expected, INTEGRATION_PASSES, &binaries, options)
}
