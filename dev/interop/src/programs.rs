//! Locates the binaries under test and the upstream binaries that they are compared with.
//!
//! | environment variable | meaning | default |
//! |---|---|---|
//! | `RETCD_BIN_DIR` | directory with retcd's `etcd` and `etcdctl` | the build directory of this test |
//! | `RETCD_CACHE` | directory with upstream's binaries in `etcd/3.4/` to `etcd/3.7/` | `.cache` |
//! | `RETCD_ETCD_VERSION` | the etcd release that retcd emulates and is compared with | `3.7` |
//! | `RETCD_SUBJECT` | server binary to test instead of retcd | |
//! | `RETCD_SUBJECT_ARGS` | its extra arguments, separated by spaces | |

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// A server binary and the arguments that it always gets.
#[derive(Clone, Debug)]
pub struct Program {
    /// The path of the binary.
    pub path: PathBuf,
    /// Extra arguments.
    pub args: Vec<String>,
}

impl Program {
    /// Creates a program without extra arguments.
    pub fn plain(path: PathBuf) -> Self {
        Self { path, args: Vec::new() }
    }

    /// Returns the etcd release that the server reports, for example `3.7.4`.
    pub fn release(&self) -> anyhow::Result<String> {
        let output = Command::new(&self.path).args(&self.args).arg("--version").output()?;
        let text = String::from_utf8(output.stdout)?;
        let release = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
        release.map(str::to_owned).ok_or_else(|| anyhow::anyhow!("etcd --version printed {text:?}"))
    }
}

/// Returns a command that inherits no setting from the caller, such as `ETCD_UNSUPPORTED_ARCH`.
pub(crate) fn clean_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    // By default, Go's garbage collector takes a fifth of the CPU time of an etcdctl command.
    command.env("GOGC", "400");
    command
}

/// Returns the root directory of the workspace.
pub fn root() -> PathBuf {
    let dev = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in dev/");
    dev.parent().expect("dev/ is in the workspace root").to_owned()
}

/// Returns the directory of downloaded binaries and libraries.
pub fn cache() -> PathBuf {
    std::env::var_os("RETCD_CACHE").map_or_else(|| root().join(".cache"), PathBuf::from)
}

/// Returns the path of an upstream binary, for example `upstream_binary("3.5", "etcdctl")`.
///
/// # Panics
/// If the binary has not been downloaded. The message says how to get it.
pub fn upstream_binary(version: &str, program: &str) -> PathBuf {
    let path = cache().join("etcd").join(version).join(program);
    assert!(path.exists(), "{} is missing: run tools/fetch-etcd", path.display());
    path
}

/// Returns the path of one of retcd's binaries.
///
/// # Panics
/// If the binary has not been built.
pub fn retcd_binary(program: &str) -> PathBuf {
    static DIR: LazyLock<PathBuf> =
        LazyLock::new(|| std::env::var_os("RETCD_BIN_DIR").map_or_else(build_binaries, PathBuf::from));

    let path = DIR.join(program);
    assert!(path.exists(), "{} is missing: run cargo build --workspace --bins", path.display());
    path
}

/// Brings the binaries up to date if Cargo started the test, because `cargo test -p interop` does not build them.
/// Returns their directory.
fn build_binaries() -> PathBuf {
    let dir = build_dir();
    let Some(cargo) = std::env::var_os("CARGO") else { return dir };

    // Selecting one test gives the dependencies the same features as in a build of all tests.
    let mut command = Command::new(cargo);
    command.args(["build", "--workspace", "--bins", "--test=compat", "--features=interop/real"]);
    command.arg("--target-dir").arg(dir.parent().expect("the profile is in the target directory"));
    if let Some(profile) = dir.file_name().filter(|name| *name != "debug") {
        command.arg("--profile").arg(profile);
    }

    // Some build scripts run again if they see the variables that describe this package.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }

    let output = command.current_dir(root()).output().expect("cannot run cargo");
    assert!(output.status.success(), "{command:?} failed:\n{}", String::from_utf8_lossy(&output.stderr));
    dir
}

/// Returns `target/<profile>`. Test binaries run from `target/<profile>/build/<package>/<hash>/out`.
fn build_dir() -> PathBuf {
    let test = std::env::current_exe().expect("the test binary has a path");
    let dir = test.parent().expect("the binary has a parent directory");
    if dir.ends_with("out") {
        dir.ancestors().nth(4).expect("out/ is in the build directory").to_owned()
    } else {
        dir.to_owned()
    }
}

/// Returns the etcd release that this run tests against, such as `3.7`.
pub fn etcd_version() -> &'static str {
    static VERSION: LazyLock<String> =
        LazyLock::new(|| std::env::var("RETCD_ETCD_VERSION").unwrap_or_else(|_| "3.7".to_owned()));
    &VERSION
}

/// Returns the name that `--snapshot-catchup-entries` has in an etcd release.
pub fn catch_up_flag(version: &str) -> &'static str {
    match version {
        "3.5" => "--experimental-snapshot-catchup-entries",
        _ => "--snapshot-catchup-entries",
    }
}

/// Returns the upstream server of an etcd release.
pub fn upstream(version: &str) -> Program {
    Program::plain(upstream_binary(version, "etcd"))
}

/// Returns the upstream server of [`etcd_version`], which responses are compared with.
pub fn oracle() -> Program {
    upstream(etcd_version())
}

/// Returns the server under test, in compatibility mode for [`etcd_version`].
pub fn subject() -> Program {
    let words = |text: String| text.split_whitespace().map(str::to_owned).collect();
    match std::env::var_os("RETCD_SUBJECT") {
        Some(path) => Program {
            path: path.into(),
            args: std::env::var("RETCD_SUBJECT_ARGS").map(words).unwrap_or_default(),
        },
        None => subject_as(etcd_version()),
    }
}

/// Returns retcd's server in compatibility mode for this version.
pub fn subject_as(version: &str) -> Program {
    Program { path: retcd_binary("etcd"), args: vec!["--compat-version".into(), version.into()] }
}
