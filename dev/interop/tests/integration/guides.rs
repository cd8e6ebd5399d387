//! Runs the commands in README.md and in the pages under docs/ as written. Each such page has a steps file under
//! `tests/guides/`, whose format [`steps`] describes.
//!
//! Each scenario has its own directory and ports. The test replaces well-known ports with free ones, and sets default ports
//! and longer timeouts through environment variables. The binaries under test appear where `cargo build --release` would
//! put them. A step can read the output of the scenario's earlier steps from the files `.output-*`.
//!
//! | Environment variable | Effect |
//! |---|---|
//! | `RETCD_GUIDES` | Runs only these pages, and prints each command with its output. The paths are separated by colons, and are relative to the repository |
//! | `RETCD_SCENARIO` | Runs only the scenarios with this name |

mod page;
mod steps;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use interop::member::{free_port, three_free_ports};
use interop::programs::retcd_binary;
use rustix::process::{Pid, Signal, kill_process_group};

use self::steps::{Scenario, Step};

/// How long one block may take.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(90);
const WAIT: waiting::Wait = waiting::Wait::up_to(BLOCK_TIMEOUT).every(Duration::from_millis(10));
/// What servers say when they serve: of the one that a command line starts.
const READY: [(&str, &str); 5] = [
    ("etcdctl console", "/?token="),
    ("etcd play", "/?token="),
    ("etcd gateway ", "ready to proxy client requests"),
    ("etcd grpc-proxy ", "started gRPC proxy"),
    ("", "ready to serve client requests"),
];
/// The default client port, and those of the Procfile. The peer port and the metrics port follow each, also after the
/// replacement, because `etcdutl cert` derives one from another.
const CLIENT_PORTS: [u16; 4] = [2379, 12379, 22379, 32379];
/// The default port for traces, which is used without being named.
const TRACING_PORT: u16 = 4317;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The directory of the steps files, which has the layout of the repository.
fn steps_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/guides")
}

/// Returns the files under `root/directory`, relative to `root`.
fn files_under(root: &Path, directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let path = directory.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            files.extend(files_under(root, &path)?);
        } else {
            files.push(path);
        }
    }

    files.sort();
    Ok(files)
}

/// Returns the paths of README.md and the pages under docs/.
fn all_pages() -> anyhow::Result<Vec<PathBuf>> {
    let mut pages = files_under(&repository(), Path::new("docs"))?;
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages.insert(0, PathBuf::from("README.md"));
    Ok(pages)
}

/// Reads a page, given relative to the repository, together with its steps file.
fn scenarios_of(page: &Path) -> anyhow::Result<Vec<Scenario>> {
    let text = std::fs::read_to_string(repository().join(page))?;
    let steps_file = steps_directory().join(page).with_extension("steps");
    let steps = steps_file.exists().then(|| std::fs::read_to_string(&steps_file)).transpose()?;
    steps::scenarios(&text, steps.as_deref())
}

struct Server {
    name: String,
    child: Child,
    output: PathBuf,
    /// What it says when it serves, of [`READY`], and how often when all members of the command do.
    ready: &'static str,
    members: usize,
}

impl Server {
    fn said(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap_or_default()
    }

    fn stop(&mut self) -> anyhow::Result<()> {
        let group = Pid::from_child(&self.child);
        let _ = kill_process_group(group, Signal::TERM);
        let stopped = wait(&mut self.child);
        // Whatever is left of it, such as a member behind a runner.
        let _ = kill_process_group(group, Signal::KILL);
        stopped.map(drop)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// Waits for a process; one that takes too long is killed.
fn wait(child: &mut Child) -> anyhow::Result<ExitStatus> {
    let exited = WAIT.block_until("the process exits", || Ok(child.try_wait()?.is_some()));
    if exited.is_err() {
        let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    }

    let status = child.wait()?;
    exited.map(|()| status)
}

/// A scenario that is played.
struct Stage {
    dir: tempfile::TempDir,
    ports: HashMap<u16, u16>,
    servers: Vec<Server>,
    /// The output of the last block, or `None` if that block addressed a server, which may still be printing.
    printed: Option<String>,
    blocks: usize,
}

/// The ports that follow an address of this machine in the text.
fn named_ports(text: &str) -> impl Iterator<Item = u16> {
    ["127.0.0.1:", "localhost:"].into_iter().flat_map(move |host| {
        text.split(host).skip(1).filter_map(|behind| {
            let end = behind.find(|character: char| !character.is_ascii_digit()).unwrap_or(behind.len());
            behind[..end].parse().ok()
        })
    })
}

fn replace_ports(text: &str, ports: &HashMap<u16, u16>) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(start) = rest.find(|character: char| character.is_ascii_digit()) {
        out.push_str(&rest[..start]);
        rest = &rest[start..];
        let end = rest.find(|character: char| !character.is_ascii_digit()).unwrap_or(rest.len());
        match rest[..end].parse().ok().and_then(|port: u16| ports.get(&port)) {
            Some(port) => drop(write!(out, "{port}")),
            None => out.push_str(&rest[..end]),
        }
        rest = &rest[end..];
    }
    out + rest
}

impl Stage {
    fn build(steps: &[Step]) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("retcd-guide-").tempdir()?;
        let mut ports = HashMap::new();
        for port in CLIENT_PORTS {
            ports.extend((port..port + 3).zip(three_free_ports()?..));
        }

        let commands = steps.iter().filter_map(Step::command);
        for port in [TRACING_PORT].into_iter().chain(commands.flat_map(named_ports)) {
            if let Entry::Vacant(unknown) = ports.entry(port) {
                unknown.insert(free_port()?);
            }
        }
        let stage = Self { dir, ports, servers: Vec::new(), printed: None, blocks: 0 };
        stage.furnish()?;
        Ok(stage)
    }

    /// What a checkout with built programs holds, as far as pages use it.
    fn furnish(&self) -> anyhow::Result<()> {
        let root = self.dir.path();
        for directory in ["bin", "target/release", "tools"] {
            std::fs::create_dir_all(root.join(directory))?;
        }
        std::os::unix::fs::symlink(repository().join("contrib"), root.join("contrib"))?;
        std::fs::copy(repository().join("tools/run-procfile"), root.join("tools/run-procfile"))?;
        let procfile = std::fs::read_to_string(repository().join("Procfile"))?;
        std::fs::write(root.join("Procfile"), self.with_ports(&procfile))?;
        let (client, peer) = (self.ports[&2379], self.ports[&2380]);
        let defaults = |program: &str| match program {
            "etcd" => vec![
                ("listen-client-urls", "ETCD_LISTEN_CLIENT_URLS", format!("http://localhost:{client}")),
                ("advertise-client-urls", "ETCD_ADVERTISE_CLIENT_URLS", format!("http://localhost:{client}")),
                ("listen-peer-urls", "ETCD_LISTEN_PEER_URLS", format!("http://localhost:{peer}")),
                (
                    "initial-advertise-peer-urls",
                    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
                    format!("http://localhost:{peer}"),
                ),
                ("name", "ETCD_INITIAL_CLUSTER", format!("default=http://localhost:{peer}")),
                ("bcrypt-cost", "ETCD_BCRYPT_COST", "4".to_owned()),
            ],
            "etcdctl" => vec![
                ("endpoints", "ETCDCTL_ENDPOINTS", format!("127.0.0.1:{client}")),
                ("dial-timeout", "ETCDCTL_DIAL_TIMEOUT", "30s".to_owned()),
                ("command-timeout", "ETCDCTL_COMMAND_TIMEOUT", "30s".to_owned()),
            ],
            _ => Vec::new(),
        };
        for program in ["etcd", "etcdctl", "etcdutl"] {
            let mut text = "#!/bin/bash\n".to_owned();
            for (flag, variable, value) in defaults(program) {
                writeln!(
                    text,
                    "case \" $* \" in *\" --{flag}\"[=\\ ]*) ;; *) export {variable}=\"${{{variable}:-{value}}}\" ;; esac"
                )?;
            }
            // Printed advice begins with the name under which a program runs.
            writeln!(text, "exec -a {program} {} \"$@\"", retcd_binary(program).display())?;
            for place in ["bin", "target/release"] {
                executable(&root.join(place).join(program), &text)?;
            }
        }
        // cargo run --release -p PROGRAM -- ARGUMENTS; there is nothing to build.
        let cargo = "#!/bin/sh\n[ \"$1\" = run ] || exit 0\nprogram=$4\nshift 5\nexec \"$program\" \"$@\"\n";
        executable(&root.join("bin/cargo"), cargo)
    }

    fn with_ports(&self, text: &str) -> String {
        replace_ports(text, &self.ports)
    }

    /// Returns the output of the last block so far.
    fn output(&self) -> String {
        self.printed.clone().or_else(|| self.servers.last().map(Server::said)).unwrap_or_default()
    }

    fn bash(&mut self, script: &str, stdin: Stdio) -> anyhow::Result<(Child, PathBuf)> {
        self.blocks += 1;
        let output = self.dir.path().join(format!(".output-{}", self.blocks));
        let file = File::create(&output)?;
        let path = format!("{}:{}", self.dir.path().join("bin").display(), std::env::var("PATH")?);
        let child = Command::new("bash")
            .args(["-c", script])
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", path)
            .env("HOME", self.dir.path())
            .stdin(stdin)
            .stdout(file.try_clone()?)
            .stderr(file)
            .process_group(0)
            .spawn()
            .context("cannot start bash")?;
        Ok((child, output))
    }

    fn play(&mut self, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::Server { name, command } => {
                let script =
                    format!("set -a; [ ! -e .known ] || . ./.known\nexec {}", self.with_ports(command));
                let (child, output) = self.bash(&script, Stdio::piped())?;
                let members = if command.contains("run-procfile") { 3 } else { 1 };
                let ready =
                    READY.iter().find(|(start, _)| command.starts_with(start)).expect("the last one").1;
                self.servers.push(Server { name: name.clone(), child, output, ready, members });
                self.printed = None;
            }
            Step::Type(text) => {
                self.wait_ready()?;
                let server = self.servers.last_mut().context("no server is running")?;
                writeln!(server.child.stdin.as_mut().context("its input is a pipe")?, "{text}")?;
                self.printed = None;
            }
            Step::Stop(name) => {
                let (mut stopping, running): (Vec<_>, _) =
                    self.servers.drain(..).partition(|server| name == "all" || server.name == *name);
                self.servers = running;
                ensure!(!stopping.is_empty(), "no server is called {name}");
                for server in &mut stopping {
                    server.stop()?;
                }
            }
            Step::Run { command, fails } => {
                self.wait_ready()?;
                let command = self.with_ports(command);
                // What one block sets, the next ones know, as in a terminal.
                let script = format!(
                    "set -a -e -o pipefail; [ ! -e .known ] || . ./.known 2> /dev/null\n{command}\n\
                     declare -p | grep -v -e '^declare -[^ ]*r' -e '^declare -[aA]' > .known"
                );
                let (mut child, output) = self.bash(&script, Stdio::null())?;
                let status = wait(&mut child);
                let printed = self.printed.insert(std::fs::read_to_string(&output)?);
                let status = status.with_context(|| printed.clone())?;
                ensure!(status.success() != *fails, "{status}: {printed}");
            }
            Step::Output(parts) => {
                for part in parts {
                    let part = self.with_ports(part);
                    let waited = WAIT.block_until("the server prints it", || {
                        let is_shown = steps::shows(&self.output(), &part);
                        ensure!(is_shown || self.printed.is_none(), "the command has ended");
                        Ok(is_shown)
                    });
                    waited.with_context(|| format!("{part:?} was not printed, but:\n{}", self.output()))?;
                }
            }
        }
        Ok(())
    }

    fn wait_ready(&mut self) -> anyhow::Result<()> {
        for server in &mut self.servers {
            let waited = WAIT.block_until("the server is ready", || {
                let is_ready = server.said().matches(server.ready).count() >= server.members;
                ensure!(is_ready || server.child.try_wait()?.is_none(), "the server has exited");
                Ok(is_ready)
            });
            waited.with_context(|| server.said())?;
        }
        Ok(())
    }
}

fn executable(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?;
    Ok(())
}

/// Plays a scenario, and appends each command and its output to `transcript`.
fn play(scenario: &Scenario, transcript: &mut String) -> anyhow::Result<()> {
    let mut stage = Stage::build(&scenario.steps)?;
    let page_ports = stage.ports.iter().map(|(named, used)| (*used, *named)).collect();

    for step in &scenario.steps {
        stage.play(step).with_context(|| format!("scenario {:?}, {step:?}", scenario.name))?;
        if let Step::Run { command, .. } = step {
            writeln!(transcript, "$ {command}\n{}", replace_ports(&stage.output(), &page_ports))?;
        }
    }
    Ok(())
}

#[test]
fn every_steps_file_has_its_page() -> anyhow::Result<()> {
    let expected = Vec::from_iter(all_pages()?.iter().map(|page| page.with_extension("steps")));
    for file in files_under(&steps_directory(), Path::new(""))? {
        ensure!(expected.contains(&file), "tests/guides/{} belongs to no page", file.display());
    }
    Ok(())
}

/// Runs the scenarios of all pages, two at a time, and reports every failure.
#[test]
fn the_commands_of_the_manual_work() -> anyhow::Result<()> {
    let selection = std::env::var_os("RETCD_GUIDES");
    let pages = match &selection {
        Some(paths) => std::env::split_paths(paths).collect(),
        None => all_pages()?,
    };

    let mut scenarios = Vec::new();
    for path in &pages {
        let name = || path.display().to_string();
        scenarios
            .extend(scenarios_of(path).with_context(name)?.into_iter().map(|scenario| (name(), scenario)));
    }
    ensure!(selection.is_some() || scenarios.len() > 20, "only {} scenarios were found", scenarios.len());

    let next = std::sync::atomic::AtomicUsize::new(0);
    let only = std::env::var("RETCD_SCENARIO").ok();
    let failures = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some((path, scenario)) =
                    scenarios.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed))
                {
                    if only.as_ref().is_some_and(|only| *only != scenario.name) {
                        continue;
                    }
                    let started = Instant::now();
                    let mut transcript = String::new();
                    let played = play(scenario, &mut transcript);
                    let shown = if selection.is_some() { transcript.as_str() } else { "" };
                    print!("{path}, {}: {:?}\n{shown}", scenario.name, started.elapsed());
                    if let Err(error) = played {
                        failures.lock().expect("no thread panics with it").push(format!("{path}: {error:?}"));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().expect("no thread panicked");
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}
