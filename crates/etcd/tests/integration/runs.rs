//! Tests that start and stop a member, covering socket types, resource limits and signals.
//!
//! Each member listens on Unix sockets in its own directory, so the tests need no ports. A test that needs a namespace
//! or a capability is skipped with a message if the system does not allow that.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::fd::FromRawFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use tempfile::TempDir;
use waiting::Wait;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const WAIT: Wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(10));

/// A member process with its own directory. It is killed on drop.
struct Run {
    dir: Arc<TempDir>,
    /// The name of its log file.
    log: String,
    child: Child,
}

/// The flags for a member that listens only on Unix sockets.
const ON_SOCKETS: [&str; 10] = [
    "--listen-client-urls",
    "unix://c:0",
    "--advertise-client-urls",
    "unix://c:0",
    "--listen-peer-urls",
    "unix://p:0",
    "--initial-advertise-peer-urls",
    "unix://p:0",
    "--initial-cluster",
    "default=unix://p:0",
];

/// Opens a pseudo-terminal, and returns the test's end and the child process's end.
fn terminal() -> (fs::File, fs::File) {
    let (mut ours, mut theirs) = (0, 0);
    let (name, modes, size) = (std::ptr::null_mut(), std::ptr::null(), std::ptr::null());
    // SAFETY: the first two pointers outlive the call, and the others may be null.
    let made = unsafe { libc::openpty(&raw mut ours, &raw mut theirs, name, modes, size) };
    assert_eq!(made, 0, "no terminal");
    // SAFETY: both descriptors were just opened, and nothing else owns them.
    unsafe { (fs::File::from_raw_fd(ours), fs::File::from_raw_fd(theirs)) }
}

/// Returns the URL of a Unix socket in the working directory.
fn socket(name: &str) -> String {
    format!("unix://{name}:0")
}

impl Run {
    /// Starts the binary with `args`, through the `wrapper` command if that is not empty.
    fn start(wrapper: &[&str], args: &[&str]) -> Self {
        Self::start_in(Arc::new(tempfile::tempdir().expect("a directory")), "log", wrapper, args)
    }

    fn start_in(dir: Arc<TempDir>, name: &str, wrapper: &[&str], args: &[&str]) -> Self {
        let log = fs::File::create(dir.path().join(name)).expect("the log");
        Self::start_with(log, dir, name, wrapper, args)
    }

    fn start_with(stderr: fs::File, dir: Arc<TempDir>, name: &str, wrapper: &[&str], args: &[&str]) -> Self {
        let program = env!("CARGO_BIN_EXE_etcd");
        let mut command = match wrapper {
            [] => Command::new(program),
            [first, rest @ ..] => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
        };
        let child = command
            .args(args)
            .current_dir(dir.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .expect("the program");
        Self { dir, log: name.to_owned(), child }
    }

    /// Starts a member that listens only on Unix sockets.
    fn member(wrapper: &[&str], args: &[&str]) -> Self {
        Self::start(wrapper, &[&ON_SOCKETS[..], args].concat())
    }

    /// Starts a member whose standard error is a terminal, and copies that output to the log file.
    fn member_on_terminal(args: &[&str]) -> Self {
        let dir = Arc::new(tempfile::tempdir().expect("a directory"));
        let mut log = fs::File::create(dir.path().join("log")).expect("the log");
        let (mut ours, theirs) = terminal();
        // The thread ends when the member exits and closes the other end.
        std::thread::spawn(move || std::io::copy(&mut ours, &mut log));
        Self::start_with(theirs, dir, "log", &[], &[&ON_SOCKETS[..], args].concat())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path(&self.log)).unwrap_or_default()
    }

    /// Returns the log records with this message.
    fn records(&self, message: &str) -> Vec<Value> {
        let log = self.log();
        let records = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        records.filter(|record| record["msg"] == message).collect()
    }

    /// Waits for a condition. Fails with the log if the process exits first.
    fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let waited = WAIT.block_until(what, || match (self.child.try_wait()?, holds(self)) {
            (Some(status), false) => bail!("it ended with {status} before {what}"),
            (_, holds) => Ok(holds),
        });
        waited.unwrap_or_else(|error| panic!("{error}:\n{}", self.log()));
    }

    fn wait_for(&mut self, message: &str) {
        self.wait_until(&format!("it logs {message:?}"), |run| !run.records(message).is_empty());
    }

    fn wait_end(&mut self) -> ExitStatus {
        let waited = WAIT.block_until("the process exits", || Ok(self.child.try_wait()?.is_some()));
        waited.unwrap_or_else(|error| panic!("{error}:\n{}", self.log()));
        self.child.wait().expect("the process has exited")
    }

    fn signal(&self, pid: u32, name: &str) {
        let sent = Command::new("sh").args(["-c", &format!("kill {name} {pid}")]).status().expect("kill");
        assert!(sent.success(), "kill {name} {pid}");
    }

    /// Sends an HTTP GET request to a Unix socket and returns the response.
    fn get(&self, socket: &str, path: &str) -> String {
        // In a deeply nested directory, this path may exceed the length limit for socket names.
        let mut stream = UnixStream::connect(self.path(socket)).expect("the socket");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit");
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        answer
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether this wrapper command works on this machine.
fn works(wrapper: &[&str]) -> bool {
    let ran = Command::new(wrapper[0]).args(&wrapper[1..]).arg("true").stderr(Stdio::null()).status();
    is_available(&wrapper.join(" "), ran.is_ok_and(|status| status.success()))
}

/// Returns `is_possible`. If it is false, reports that the test is skipped, which is an error in CI.
fn is_available(what: &str, is_possible: bool) -> bool {
    if !is_possible {
        assert!(std::env::var_os("CI").is_none(), "{what} is not possible here");
        eprintln!("skipped: {what} is not possible here");
    }
    is_possible
}

#[test]
fn a_signal_ends_the_member_and_then_the_process() {
    for (name, number, word) in [("-INT", 2, "interrupt"), ("-TERM", 15, "terminated")] {
        // A shell ignores SIGINT in background jobs, and the member would inherit that.
        let mut run = Run::member(&["env", "--default-signal=INT,TERM"], &[]);
        run.wait_for("ready to serve client requests");
        run.signal(run.child.id(), name);
        let status = run.wait_end();
        // Shells report these as statuses 130 and 143.
        assert_eq!(status.signal(), Some(number), "{}", run.log());
        assert_eq!(run.records("received signal; shutting down")[0]["signal"], word);
        assert_eq!(run.records("closed etcd server").len(), 1);
    }
}

/// On a terminal, the log is plain text and ends with a greeting. An explicit `--log-format` disables both.
#[test]
fn a_terminal_gets_a_plain_log_and_a_greeting() {
    let greeting = "Ready for clients at unix://c:0, data in default.etcd. Press Ctrl-C to stop.";
    let mut run = Run::member_on_terminal(&[]);
    run.wait_until("it prints the greeting", |run| run.log().contains(greeting));
    let log = run.log();
    assert!(log.contains(" ready to serve client requests") && !log.contains("{\"level\""), "{log}");
    let mut run = Run::member_on_terminal(&["--log-format=json"]);
    run.wait_for("successfully notified init daemon");
    run.signal(run.child.id(), "-TERM");
    run.wait_end();
    assert!(!run.log().contains("Ready for clients"), "{}", run.log());
}

/// A wrapper that runs its command as PID 1 of a new namespace, as in a container.
const AS_PROCESS_1: [&str; 6] = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"];

/// Returns the PID that this process has outside its namespace.
fn process_1(run: &Run) -> u32 {
    let children = format!("/proc/{0}/task/{0}/children", run.child.id());
    fs::read_to_string(children).expect("its child").trim().parse().expect("one process")
}

/// The kernel does not deliver signals to PID 1 unless it handles them, so the container would not stop.
#[test]
fn a_proxy_ends_by_a_signal_as_process_1() {
    if !works(&AS_PROCESS_1) {
        return;
    }
    let words = ["gateway", "start", "--listen-addr=127.0.0.1:0", "--endpoints=127.0.0.1:1"];
    let mut run = Run::start(&AS_PROCESS_1, &words);
    run.wait_for("ready to proxy client requests");
    run.signal(process_1(&run), "-TERM");
    assert_eq!(run.wait_end().code(), Some(128 + libc::SIGTERM), "{}", run.log());
}

#[test]
fn process_1_ends_with_0() {
    if !works(&AS_PROCESS_1) {
        return;
    }
    let mut run = Run::member(&AS_PROCESS_1, &[]);
    run.wait_for("ready to serve client requests");
    run.signal(process_1(&run), "-TERM");
    assert_eq!(run.wait_end().code(), Some(0), "{}", run.log());
    assert_eq!(run.records("closed etcd server").len(), 1);
}

#[test]
fn every_listener_may_be_a_unix_socket() {
    let (http, metrics) = (socket("h"), socket("m"));
    let args = ["--listen-client-http-urls", &http, "--listen-metrics-urls", &metrics];
    let mut run = Run::member(&[], &args);
    // A stale socket file does not prevent startup.
    run.wait_for("ready to serve client requests");
    assert!(run.get("h:0", "/health").ends_with("{\"health\":\"true\",\"reason\":\"\"}"));
    assert!(run.get("m:0", "/metrics").contains("\netcd_server_has_leader 1\n"));
    assert!(run.get("m:0", "/version").starts_with("HTTP/1.1 404 "), "metrics and health only");
    assert!(run.get("p:0", "/version").contains("\"etcdserver\""), "peers");
    run.signal(run.child.id(), "-TERM");
    run.wait_end();
    for name in ["c:0", "p:0", "h:0", "m:0"] {
        assert!(!run.path(name).exists(), "{name} is left");
    }
}

#[test]
fn members_meet_over_unix_sockets() {
    let dir = Arc::new(tempfile::tempdir().expect("a directory"));
    let initial = format!("n0={},n1={}", socket("p0"), socket("p1"));
    let mut members: Vec<Run> = (0..2)
        .map(|number| {
            let (name, client, peer) =
                (format!("n{number}"), socket(&format!("c{number}")), socket(&format!("p{number}")));
            let args = [
                "--name",
                &name,
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
                "--initial-cluster",
                &initial,
            ];
            Run::start_in(dir.clone(), &format!("{name}.log"), &[], &args)
        })
        .collect();
    for member in &mut members {
        member.wait_for("ready to serve client requests");
    }
    for (number, member) in members.iter().enumerate() {
        // The health check does a linearizable read, which needs both members.
        let answer = member.get(&format!("c{number}:0"), "/health");
        assert!(answer.contains("\"health\":\"true\""), "{answer}");
    }
}

#[test]
fn a_path_is_a_socket_too_and_an_old_one_goes() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("client");
    drop(std::os::unix::net::UnixListener::bind(&path).expect("an old socket"));
    let client = format!("unix://{}", path.display());
    let args = ["--listen-client-urls", &client, "--advertise-client-urls", &client];
    let mut run = Run::member(&[], &args);
    run.wait_for("ready to serve client requests");
    let mut stream = UnixStream::connect(&path).expect("the socket");
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.contains("\"health\":\"true\""), "{answer}");
}

/// The advertised peer URL was escaped, and the one in `--initial-cluster` was not.
#[test]
fn members_meet_at_sockets_whose_names_need_escapes() {
    let dir = Arc::new(tempfile::tempdir().expect("a directory"));
    let peers = [("a", socket("é")), ("b", socket("日本"))];
    let cluster = format!("a={},b={}", peers[0].1, peers[1].1);

    let runs = peers.map(|(name, peer)| {
        let args = [
            format!("--name={name}"),
            format!("--listen-client-urls={}", socket(name)),
            format!("--advertise-client-urls={}", socket(name)),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={cluster}"),
        ];
        Run::start_in(dir.clone(), name, &[], &args.each_ref().map(String::as_str))
    });
    for mut run in runs {
        run.wait_for("ready to serve client requests");
    }

    let path = format!("unix://{}/é ü", dir.path().display());
    let cluster = format!("default={path}");
    let args =
        ["--listen-peer-urls", &path, "--initial-advertise-peer-urls", &path, "--initial-cluster", &cluster];
    Run::member(&[], &args).wait_for("ready to serve client requests");
}

#[test]
fn the_password_in_a_peer_url_is_not_logged() {
    let url = "unix://user:unmistakable@p:0";
    let cluster = format!("default={url}");
    let mut run = Run::member(&[], &["--initial-advertise-peer-urls", url, "--initial-cluster", &cluster]);
    run.wait_for("ready to serve client requests");

    let log = fs::read_to_string(run.dir.path().join(&run.log)).expect("the log");
    assert!(log.contains("unix://user:***@p:0") && !log.contains("unmistakable"), "{log}");
}

#[test]
fn an_address_in_use_ends_the_start() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("its address").to_string();
    let url = format!("http://{address}");
    let want = format!("listen tcp {address}: bind: address already in use");
    for (flag, is_peer) in [("--listen-peer-urls", true), ("--listen-client-urls", false)] {
        let mut run = Run::member(&[], &[flag, &url]);
        assert_eq!(run.wait_end().code(), Some(1));
        assert_eq!(run.records("discovery failed")[0]["error"], *want);
        assert_eq!(run.records("creating peer listener failed").len(), usize::from(is_peer));
    }
}

#[test]
fn a_port_can_be_shared() {
    // Other tests connect from 127.0.0.1, so none of them can take this port in the meantime.
    let taken = TcpListener::bind("127.0.0.5:0").expect("a port");
    let url = format!("http://{}", taken.local_addr().expect("its address"));
    drop(taken);
    let args = ["--listen-metrics-urls", &url, "--socket-reuse-port"];
    let mut first = Run::member(&[], &args);
    first.wait_for("ready to serve client requests");
    let mut second = Run::member(&[], &args);
    second.wait_for("ready to serve client requests");
    let mut third = Run::member(&[], &args[..2]);
    assert_eq!(third.wait_end().code(), Some(1), "sharing a port requires --socket-reuse-port");
}

#[test]
fn too_few_descriptors_end_the_start() {
    let mut run = Run::member(&["sh", "-c", "ulimit -n 150; exec \"$0\" \"$@\""], &[]);
    assert_eq!(run.wait_end().code(), Some(1));
    let records = run.records("file descriptor limit of etcd process is too low; please set higher");
    assert_eq!(records[0]["level"], "fatal");
    assert_eq!((&records[0]["limit"], &records[0]["recommended-limit"]), (&150.into(), &150.into()));
}

#[test]
fn a_low_soft_limit_on_descriptors_is_raised() {
    let mut run = Run::member(&["sh", "-c", "ulimit -S -n 150; exec \"$0\" \"$@\""], &[]);
    run.wait_for("ready to serve client requests");
    assert!(!run.log().contains("file descriptor limit"));
}

/// Returns the locked memory of a process in KiB.
fn locked_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("its status");
    let line = status.lines().find(|line| line.starts_with("VmLck:")).expect("a line");
    line.split_whitespace().nth(1).and_then(|word| word.parse().ok()).expect("a number")
}

/// Whether a process may lock a new database, which grows to 16 MiB at once. Ordinary users are usually limited to 8 MiB.
fn can_lock_a_database() -> bool {
    let memory = vec![0_u8; 32 << 20];
    // SAFETY: the range is allocated, and locking does not change its contents.
    unsafe {
        libc::mlock(memory.as_ptr().cast(), memory.len()) == 0
            && libc::munlock(memory.as_ptr().cast(), memory.len()) == 0
    }
}

#[test]
fn the_database_is_kept_in_memory() {
    if !is_available("locking 32 MiB", can_lock_a_database()) {
        return;
    }
    let mut run = Run::member(&[], &["--memory-mlock"]);
    run.wait_for("ready to serve client requests");
    let file = fs::metadata(run.path("default.etcd/member/snap/db")).expect("the database");
    assert!(locked_kib(run.child.id()) * 1024 >= file.len(), "all of it");
    let mut run = Run::member(&[], &[]);
    run.wait_for("ready to serve client requests");
    assert_eq!(locked_kib(run.child.id()), 0);
}

#[test]
fn too_little_memory_to_lock_ends_the_start() {
    // The limit does not apply to root while it has the capability.
    let without_capability = ["setpriv", "--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock"];
    let mut wrapper = vec!["prlimit", "--memlock=8192"];
    // SAFETY: `geteuid` has no preconditions.
    if unsafe { libc::geteuid() } == 0 {
        wrapper.extend(without_capability);
    }
    if !works(&wrapper) {
        return;
    }
    let mut run = Run::member(&wrapper, &["--memory-mlock"]);
    assert_eq!(run.wait_end().code(), Some(1), "{}", run.log());
    let records = run.records("refused to start");
    assert_eq!(records[0]["level"], "error", "start scripts delete the data after a fatal record");
    let error = records[0]["error"].as_str().expect("a text");
    assert!(error.contains("member/snap/db: mlock error: cannot allocate memory"), "{error}");
}

#[test]
fn files_are_for_the_owner_only() {
    use std::os::unix::fs::PermissionsExt;
    let mut run = Run::member(&[], &[]);
    run.wait_for("ready to serve client requests");
    let mode = |path: &str| fs::metadata(run.path(path)).expect(path).permissions().mode() & 0o777;
    for dir in ["default.etcd", "default.etcd/member", "default.etcd/member/snap", "default.etcd/member/wal"]
    {
        assert_eq!(mode(dir), 0o700, "{dir}");
    }
    assert_eq!(mode("default.etcd/member/snap/db"), 0o600);
    for entry in fs::read_dir(run.path("default.etcd/member/wal")).expect("the log") {
        let path = entry.expect("an entry").path();
        let name = Path::new("default.etcd/member/wal").join(path.file_name().expect("a name"));
        assert_eq!(mode(&name.to_string_lossy()), 0o600, "{}", name.display());
    }
    assert!(!run.path("default.etcd/.touch").exists());
}

#[test]
fn gates_are_in_the_first_record_and_in_the_metrics() {
    let metrics = socket("m");
    let gates = "--feature-gates=StopGRPCServiceOnDefrag=true,SetMemberLocalAddr=true";
    let mut run = Run::member(&[], &["--listen-metrics-urls", &metrics, gates]);
    run.wait_for("ready to serve client requests");
    let records = run.records("starting an etcd server");
    let text = records[0]["feature-gates"].as_str().expect("a text");
    assert_eq!(text, "SetMemberLocalAddr=true,StopGRPCServiceOnDefrag=true");
    let page = run.get("m:0", "/metrics");
    for (name, value) in [("StopGRPCServiceOnDefrag", 1), ("SetMemberLocalAddr", 1), ("LeaseCheckpoint", 0)] {
        let line = format!("etcd_server_feature_enabled{{name=\"{name}\",stage=\"ALPHA\"}} {value}");
        assert!(page.lines().any(|got| got == line), "{line}");
    }
    // This member has no address that a peer could reach.
    assert_eq!(
        run.records("unable to set a member local address due to lack of suitable local addresses").len(),
        1
    );
}

#[test]
fn a_quota_of_any_size_is_shown() {
    let metrics = socket("m");
    let args =
        ["--quota-backend-bytes", "17179869184", "--listen-metrics-urls", &metrics, "--socket-reuse-address"];
    let mut run = Run::member(&[], &args);
    run.wait_for("ready to serve client requests");
    assert_eq!(run.records("configuring socket options")[0]["reuse-address"], true);
    assert!(run.get("m:0", "/metrics").contains("\netcd_server_quota_backend_bytes 1.7179869184e+10\n"));
}

#[test]
fn an_unreachable_registry_is_asked_again() {
    let closed = TcpListener::bind("127.0.0.5:0").expect("a port");
    let endpoint = format!("http://{}", closed.local_addr().expect("its address"));
    drop(closed);
    let (client, peer) = (socket("c"), socket("p"));
    let args = [
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
        "--discovery-token",
        "t",
        "--discovery-endpoints",
        &endpoint,
        "--discovery-request-timeout",
        "100ms",
    ];
    let mut run = Run::start(&[], &args);
    run.wait_for("retry connecting to discovery service");
    let record = &run.records("retry connecting to discovery service")[0];
    assert_eq!((&record["reason"], &record["backoff"]), (&"cluster status check".into(), &"2s".into()));
    assert_eq!(record["discovery-endpoints"], *endpoint);
}

#[test]
fn a_directory_of_the_old_proxy_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_string_lossy().into_owned();
    fs::create_dir(dir.path().join("proxy")).expect("the proxy's directory");
    let mut run = Run::member(&[], &["--data-dir", &path]);
    assert_eq!(run.wait_end().code(), Some(2));
    fs::create_dir(dir.path().join("member")).expect("the member's directory");
    let mut run = Run::member(&[], &["--data-dir", &path]);
    assert_eq!(run.wait_end().code(), Some(1));
    assert_eq!(run.records("invalid datadir; both member and proxy directories exist").len(), 1);
}

#[test]
fn signals_that_etcd_ignores_are_ignored() {
    let gateway = ["gateway", "start", "--listen-addr=127.0.0.1:0", "--endpoints=127.0.0.1:1"];
    let proxy = ["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", "--endpoints=127.0.0.1:1"];
    for (words, ready) in [
        (&ON_SOCKETS[..], "ready to serve client requests"),
        (&gateway, "ready to proxy client requests"),
        (&proxy, "started gRPC proxy"),
    ] {
        let mut run = Run::start(&[], words);
        run.wait_for(ready);
        for name in ["-USR1", "-USR2", "-ALRM", "-VTALRM", "-PROF", "-XCPU", "-XFSZ"] {
            run.signal(run.child.id(), name);
        }
        if env::platform::extra_signals().next().is_some() {
            run.signal(run.child.id(), "-PWR");
            run.signal(run.child.id(), "-40");
        }
        // The first fatal signal determines the exit status, so SIGKILL shows that the earlier ones were ignored.
        run.signal(run.child.id(), "-KILL");
        assert_eq!(run.wait_end().signal(), Some(libc::SIGKILL), "{words:?}");
    }
}

#[test]
fn a_log_file_may_be_named_by_a_url() {
    for (prefix, name, more) in [
        ("file://", "etcd%20log", &[][..]),
        ("file://localhost", "etcd log", &[]),
        ("file:", "etcd log", &["--enable-log-rotation"]),
    ] {
        let dir = Arc::new(tempfile::tempdir().expect("a directory"));
        let output = format!("--log-outputs={prefix}{}/{name}", dir.path().display());
        let mut run = Run::start_in(dir, "stderr", &[], &[&ON_SOCKETS[..], &[&output], more].concat());
        run.log = "etcd log".to_owned();
        run.wait_for("ready to serve client requests");
    }
}

/// Starts a member whose standard error is `output`, which is not read, and makes it log about a megabyte.
fn flood(output: fs::File) -> Run {
    let dir = Arc::new(tempfile::tempdir().expect("a directory"));
    let args = [&ON_SOCKETS[..], &["--log-format=json"]].concat();
    let mut run = Run::start_with(output, dir, "log", &[], &args);
    run.wait_until("it listens", |run| UnixStream::connect(run.path("c:0")).is_ok());
    for number in 0..50 {
        // Each of these characters takes six bytes in the log.
        let body = format!(r#"{{"name":"{number}{}"}}"#, r"\u0001".repeat(3500));
        let mut stream = UnixStream::connect(run.path("c:0")).expect("the socket");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit");
        let head = "POST /v3/auth/role/add HTTP/1.1\r\nHost: localhost\r\nConnection: close";
        write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    run
}

#[test]
fn an_unread_log_blocks_neither_writes_nor_the_exit() {
    let (_unread, terminal) = terminal();
    let mut run = flood(terminal);
    let page = run.get("c:0", "/metrics");
    let dropped = page.lines().find_map(|line| line.strip_prefix("retcd_log_records_dropped_total "));
    assert!(dropped.is_some_and(|count| count != "0"), "{dropped:?}");
    run.signal(run.child.id(), "-TERM");
    assert_eq!(run.wait_end().signal(), Some(libc::SIGTERM));
}

#[test]
fn a_late_reader_gets_the_number_of_dropped_records_and_the_last_ones() {
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    let run = flood(std::os::fd::OwnedFd::from(writer).into());
    run.signal(run.child.id(), "-TERM");
    let mut log = String::new();
    reader.read_to_string(&mut log).expect("the log");
    let records: Vec<Value> =
        log.lines().map(|line| serde_json::from_str(line).expect("a whole record")).collect();
    assert!(records.iter().any(|record| record["records"].as_u64().is_some_and(|count| count > 0)));
    assert!(records.iter().any(|record| record["msg"] == "closed etcd server"));
}

/// Asserts a refusal that start scripts do not mistake for damaged data.
fn assert_safe_refusal(mut run: Run, reason: &str) {
    assert_eq!(run.wait_end().code(), Some(1), "{}", run.log());
    let log = run.log();
    assert!(!log.contains(r#""level":"fatal""#) && !log.contains("discovery failed"), "{log}");
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains(r#""exit-status":1"#) && last.contains(reason), "{log}");
}

#[test]
fn a_stamp_sets_the_default_release_and_the_commit() {
    const COMMIT: &str = "0123abc";
    let mut newer = Run::member(&[], &[]);
    newer.wait_for("updated storage version");
    newer.signal(newer.child.id(), "-TERM");
    newer.wait_end();

    // Child processes write the copy. If this process had it open, a child of another test could inherit the descriptor,
    // and executing the copy would fail with ETXTBSY.
    let copy = newer.path("etcd");
    let output_of = |command: &mut Command| {
        let output = command.output().expect("the command");
        assert!(output.status.success(), "{command:?}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    output_of(Command::new("cp").arg(env!("CARGO_BIN_EXE_etcd")).arg(&copy));
    let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/stamp");
    output_of(Command::new(tool).arg(&copy).args(["--compat", "3.5", "--commit", COMMIT]));

    let ask = |args: &[&str]| output_of(Command::new(&copy).env_clear().args(args));
    let own = env!("CARGO_PKG_VERSION");
    let text = ask(&["--version"]);
    assert!(text.starts_with(&format!("etcd Version: 3.5.30\nGit SHA: {COMMIT}\n")), "{text}");
    assert!(text.ends_with(&format!("\nBuilt from: retcd {own} (commit {COMMIT})\n")), "{text}");
    assert!(ask(&["--version", "--compat-version=3.6"]).starts_with("etcd Version: 3.6.14\n"));
    let help = ask(&["--help"]);
    // envtest looks for the last of these lines.
    for line in ["--compat-version '3.5'", "--snapshot-count '100000'", "--unsafe-no-fsync 'false'"] {
        assert!(help.contains(&format!("\n  {line}\n")), "{line}");
    }

    // The shell ignores the path of the unstamped binary, which it receives as `$0`.
    let stamped = |args: &[&str]| {
        let wrapper = ["sh", "-c", r#"exec ./etcd "$@""#];
        Run::start_in(newer.dir.clone(), "log", &wrapper, &[&ON_SOCKETS[..], args].concat())
    };
    assert_safe_refusal(stamped(&[]), "archive or image for etcd v3.7.1, or set --compat-version=3.7");
    stamped(&["--compat-version=3.7"]).wait_for("ready to serve client requests");

    let mut fresh = stamped(&["--data-dir=fresh", "--listen-metrics-urls", &socket("m")]);
    fresh.wait_for("ready to serve client requests");
    let start = &fresh.records("starting an etcd server")[0];
    for (field, want) in [("etcd-version", "3.5.30"), ("retcd-version", own), ("git-sha", COMMIT)] {
        assert_eq!(start[field], want);
    }
    let metric = format!("retcd_build_info{{commit=\"{COMMIT}\",version=\"{own}\"}} 1");
    assert!(fresh.get("m:0", "/metrics").lines().any(|line| line == metric));
}

/// Waits for a log record, stops the member, and starts another one in its directory.
fn restart_after(mut run: Run, message: &str, wrapper: &[&str], args: &[&str]) -> Run {
    run.wait_for("ready to serve client requests");
    run.wait_for(message);
    run.signal(run.child.id(), "-TERM");
    run.wait_end();
    Run::start_in(run.dir.clone(), "log", wrapper, &[&ON_SOCKETS[..], args].concat())
}

#[test]
fn the_cluster_version_skips_a_minor_version_only_on_request() {
    const HELD: &str = "not raising the cluster version, because that would skip a minor version";
    let old = Run::member(&[], &["--compat-version=3.5"]);
    let held = restart_after(old, "set initial cluster version", &[], &[]);
    // This start fails if the cluster version or the storage version has risen.
    let rolled_back = restart_after(held, HELD, &[], &["--compat-version=3.5"]);

    let wrapper = ["env", "ETCD_COMPAT_VERSION=3.7"];
    let mut upgraded = restart_after(rolled_back, "ready to serve client requests", &wrapper, &[]);
    upgraded.wait_for("updated cluster version");
    assert_eq!(upgraded.records("updated cluster version")[0]["to"], "3.7");
}

#[test]
fn the_cluster_version_rises_by_one_minor_version_automatically() {
    let old = Run::member(&[], &["--compat-version=3.6"]);
    let mut upgraded = restart_after(old, "set initial cluster version", &[], &[]);
    upgraded.wait_for("updated cluster version");
    assert_eq!(upgraded.records("updated cluster version")[0]["to"], "3.7");
}

#[test]
fn a_repair_extends_the_start_timeout_of_systemd() {
    let mut first = Run::member(&[], &[]);
    first.wait_for("ready to serve client requests");
    first.signal(first.child.id(), "-TERM");
    first.wait_end();
    let database = fs::OpenOptions::new().write(true).open(first.path("default.etcd/member/snap/db"));
    database.expect("the database").write_all(&[0; 8192]).expect("zeroed meta pages");

    let manager = UnixDatagram::bind(first.path("notify")).expect("a socket");
    manager.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    let mut repaired = Run::start_in(first.dir.clone(), "log", &["env", "NOTIFY_SOCKET=notify"], &ON_SOCKETS);
    repaired.wait_for("ready to serve client requests");
    let mut buffer = [0; 64];
    while !buffer.starts_with(b"EXTEND_TIMEOUT_USEC=") {
        manager.recv(&mut buffer).expect("an extension of the timeout");
    }
}

#[test]
fn refusals_that_etcd_does_not_make_are_not_fatal() {
    let mut first = Run::member(&[], &[]);
    first.wait_for("updated storage version");
    first.signal(first.child.id(), "-TERM");
    first.wait_end();
    let openssl = Command::new("openssl")
        .args("req -x509 -newkey rsa:1024 -nodes -subj /CN=weak -keyout key.pem -out cert.pem".split(' '))
        .current_dir(first.dir.path())
        .output();
    assert!(openssl.is_ok_and(|output| output.status.success()), "openssl made no key");
    fs::create_dir_all(first.path("half/member.restoring")).expect("a directory");
    for (args, reason) in [
        (&["--auth-token=jwt,priv-key=key.pem,sign-method=RS256"][..], "not a key for RS256"),
        (&["--peer-cert-file=cert.pem", "--peer-key-file=key.pem"], "TLS requires 2,048"),
        (&["--cipher-suites=TLS_RSA_WITH_RC4_128_SHA", "--log-level=fatal"], "is not offered"),
        (&["--compat-version=3.5"], "invalid downgrade"),
        (&["--backup-url=unknown://archive"], "invalid backup settings"),
        (&["--wal-dir=elsewhere"], "no WAL in"),
        (&["--data-dir=half"], "a restore was interrupted"),
        (&["--data-dir=new", "--join=unix://nobody:0"], "cannot be combined with --initial-cluster"),
    ] {
        assert_safe_refusal(
            Run::start_in(first.dir.clone(), "log", &[], &[&ON_SOCKETS[..], args].concat()),
            reason,
        );
    }
    let proxy =
        ["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", "--cert-file=cert.pem", "--key-file=key.pem"];
    assert_safe_refusal(Run::start_in(first.dir.clone(), "log", &[], &proxy), "TLS requires 2,048");
}

#[test]
fn no_member_is_created_in_a_directory_with_quotes_in_its_name() {
    let dir = Arc::new(tempfile::tempdir().expect("a directory"));
    fs::create_dir(dir.path().join("data")).expect("a directory");
    let start = |variable| Run::start_in(dir.clone(), "log", &["env", variable], &ON_SOCKETS);
    for variable in
        ["ETCD_DATA_DIR=\"data\"", "ETCD_DATA_DIR='other'\r", "ETCD_DATA_DIR=data\r", "ETCD_WAL_DIR=\"wal\""]
    {
        assert_safe_refusal(start(variable), "including the quotes or white space");
    }
    assert_eq!(fs::read_dir(dir.path()).expect("the directory").count(), 2, "only data and the log");

    // A member that already lives under such a name finds its data.
    start("ETCD_DATA_DIR=data").wait_for("ready to serve client requests");
    fs::rename(dir.path().join("data"), dir.path().join("\"data\"")).expect("renamed");
    start("ETCD_DATA_DIR=\"data\"").wait_for("restarting local member");
}

env::linux_only! {
    #[test]
    fn sigquit_describes_the_threads_and_the_member() {
        let without_quorum = ["--initial-cluster", "default=unix://p:0,other=unix://q:0"];
        for (args, record, state) in [
            (&[][..], "ready to serve client requests", " term=2 "),
            (&without_quorum[..], "now serving peer/client/metrics", " leader=0 "),
        ] {
            let mut run = Run::member(&[], args);
            run.wait_for(record);
            run.signal(run.child.id(), "-QUIT");
            assert_eq!(run.wait_end().code(), Some(2));

            let log = run.log();
            for text in ["SIGQUIT: quit", "[signals]: state=", " wchan=", state] {
                assert!(log.contains(text), "{text:?} is missing:\n{log}");
            }
        }
    }
}

/// Sends `signal` to a member whose standard error is full, and returns how the member ends.
fn end_with_full_standard_error(signal: &str) -> std::process::ExitStatus {
    let (_reader, mut full) = UnixStream::pair().expect("a socket pair");
    full.set_nonblocking(true).expect("a mode");
    while full.write(b"\n").is_ok() {}
    full.set_nonblocking(false).expect("a mode");

    let dir = Arc::new(tempfile::tempdir().expect("a directory"));
    let args = [&ON_SOCKETS[..], &["--log-outputs", "log"]].concat();
    let mut run = Run::start_with(std::os::fd::OwnedFd::from(full).into(), dir, "log", &[], &args);
    run.wait_for("ready to serve client requests");

    run.signal(run.child.id(), signal);
    run.wait_end()
}

#[test]
fn sigquit_ends_a_member_whose_standard_error_is_never_read() {
    assert_eq!(end_with_full_standard_error("-QUIT").code(), Some(2));
}

#[test]
fn sigbus_ends_a_member_whose_standard_error_is_never_read() {
    assert_eq!(end_with_full_standard_error("-BUS").signal(), Some(libc::SIGALRM));
}
