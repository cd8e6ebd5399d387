//! Renders results as a Markdown table, followed by a list of the project's performance goals that were missed.

use std::fmt::Write;

use super::{Placement, Results, median, serial_threads};

/// A performance goal for a row.
#[derive(Clone, Copy, Debug)]
enum Goal {
    /// The ratio B / A must be at least this value.
    AtLeast(f64),
    /// The ratio B / A must be at most this value.
    AtMost(f64),
    /// The value of B must be at most this value.
    Absolute(f64),
    /// The value of B must be at least this value.
    Reaches(f64),
    /// No goal. The row is for information only.
    None,
}

impl Goal {
    fn holds(self, a: f64, b: f64) -> Option<bool> {
        match self {
            Self::AtLeast(bound) => Some(b >= a * bound),
            Self::AtMost(bound) => Some(b <= a * bound),
            Self::Absolute(bound) => Some(b <= bound),
            Self::Reaches(bound) => Some(b >= bound),
            Self::None => None,
        }
    }

    fn text(self, unit: &str) -> String {
        match self {
            Self::AtLeast(bound) => format!("≥ {bound}×"),
            Self::AtMost(bound) => format!("≤ {bound}×"),
            Self::Absolute(bound) => format!("≤ {bound} {unit}"),
            Self::Reaches(bound) => format!("≥ {bound} {unit}"),
            Self::None => String::new(),
        }
    }
}

struct Row {
    what: &'static str,
    metric: &'static str,
    unit: &'static str,
    /// The minimum requirement and the stretch goal when the server runs on one core.
    one: [Goal; 2],
    /// The minimum requirement and the stretch goal when the server runs on both cores.
    both: [Goal; 2],
}

const fn row(
    what: &'static str,
    metric: &'static str,
    unit: &'static str,
    one: [Goal; 2],
    both: [Goal; 2],
) -> Row {
    Row { what, metric, unit, one, both }
}

fn rows(sync_us: f64) -> Vec<Row> {
    use Goal::{Absolute, AtLeast, AtMost, None, Reaches};
    let reads = ([AtLeast(3.5), AtLeast(6.0)], [AtLeast(2.0), AtLeast(3.5)]);
    let updates = [AtLeast(5.0), AtLeast(10.0)];
    let eighth = [AtMost(0.25), AtMost(0.12)];
    let lists = [AtLeast(2.0), AtLeast(5.0)];
    let no_goals = [None, None];
    let half = [AtMost(0.5), AtMost(0.25)];
    let tenth = [AtMost(0.5), AtMost(0.1)];
    let four = [AtLeast(4.0), AtLeast(7.0)];
    let quarter = [AtMost(0.25), AtMost(0.25)];
    let failover = [Absolute(300.0), Absolute(100.0)];
    let (none, twice) = ([Absolute(0.0); 2], [Absolute(2.0); 2]);
    let [all_bursts, whole_quota, all_members] = [4.0, 100.0, 3.0].map(|value| [Reaches(value), None]);
    let resume = [AtMost(1.0), AtMost(0.3)];
    let json = [Absolute(3.0), None];
    let latency = [AtMost(0.75), Absolute((sync_us + 100.0).round())];
    vec![
        row(
            "put, 1,000 clients",
            "put.per_second",
            "/s",
            [AtLeast(4.0), AtLeast(7.0)],
            [AtLeast(2.2), AtLeast(4.0)],
        ),
        row("put, 1,000 clients, p99", "put.p99_us", "µs", no_goals, no_goals),
        row(
            "server CPU per put",
            "put.cpu_us",
            "µs",
            [AtMost(0.25), Absolute(6.0)],
            [AtMost(0.25), Absolute(6.0)],
        ),
        row("put, one client, p50", "latency.p50_us", "µs", latency, latency),
        row("linearizable get, 64 clients", "get.per_second", "/s", reads.0, reads.1),
        row("server CPU per linearizable get", "get.cpu_us", "µs", no_goals, no_goals),
        row("serializable get, 64 clients", "serializable.per_second", "/s", reads.0, reads.1),
        row("Kubernetes-style txn", "txn.per_second", "/s", updates, updates),
        row("server CPU per Kubernetes-style txn", "txn.cpu_us", "µs", eighth, eighth),
        row("Kubernetes mix", "kube.per_second", "/s", updates, updates),
        row("server CPU per request in the Kubernetes mix", "kube.cpu_us", "µs", eighth, eighth),
        row("lists of 10,000 keys of 1,000 bytes", "list.per_second", "/s", lists, lists),
        row("server CPU per list of 10,000 keys", "list.cpu_us", "µs", no_goals, no_goals),
        row("watch, CPU per event (all CPU)", "watch.cpu_us_per_event", "µs", half, half),
        row("watch, CPU per event (excluding the puts)", "watch.net_cpu_us_per_event", "µs", half, half),
        row(
            "watch, latency from put to event, p99",
            "watch.p99_us",
            "µs",
            [AtMost(1.0), Absolute(1000.0)],
            [AtMost(1.0), Absolute(1000.0)],
        ),
        row("200 watches from revision 1: caught up after", "resume.ms", "ms", no_goals, no_goals),
        row("200 watches from revision 1: CPU", "resume.cpu_ms", "ms", resume, resume),
        row("watch, events delivered", "watch.events_per_second", "/s", no_goals, no_goals),
        row("three members: put, 1,000 clients", "cluster.put_per_second", "/s", four, four),
        row("three members: failed puts", "cluster.failed_per_second", "/s", no_goals, no_goals),
        row("three members: put, 1,000 clients, p99", "cluster.put_p99_us", "µs", no_goals, no_goals),
        row("three members: total CPU per put", "cluster.put_cpu_us", "µs", quarter, quarter),
        row(
            "three members: linearizable get on a follower",
            "cluster.get_per_second",
            "/s",
            reads.0,
            reads.0,
        ),
        row(
            "three members: linearizable get on a follower, p99",
            "cluster.get_p99_us",
            "µs",
            no_goals,
            no_goals,
        ),
        row("leader's process killed: writes resume after", "failover.resume_ms", "ms", failover, failover),
        row(
            "leader's process killed: a waiting client resumes after",
            "failover.client_ms",
            "ms",
            no_goals,
            no_goals,
        ),
        row(
            "leader's disk stalls for 10 s, client on it: failed puts of 7,000",
            "stall.failed",
            "",
            none,
            none,
        ),
        row("leader's disk stalls, client on it: longest wait", "stall.longest_ms", "ms", failover, failover),
        row("leader's disk stalls, client on it: leases lost", "stall.leases_lost", "", none, none),
        row(
            "leader's disk stalls, client on a follower: failed puts of 7,000",
            "stall.follower_failed",
            "",
            none,
            none,
        ),
        row(
            "leader's disk stalls, client on a follower: longest wait",
            "stall.follower_longest_ms",
            "ms",
            failover,
            failover,
        ),
        row(
            "leader's disk stalls, client on a follower: leases lost",
            "stall.follower_leases_lost",
            "",
            none,
            none,
        ),
        row(
            "leader's fsyncs take 200 ms longer, client on it: put p99",
            "slow.p99_ms",
            "ms",
            no_goals,
            no_goals,
        ),
        row(
            "leader's fsyncs take 200 ms longer, client on it: put p99",
            "slow.p99_factor",
            "× normal",
            twice,
            twice,
        ),
        row("leader's fsyncs take 200 ms longer: failed puts", "slow.failed", "", none, none),
        row("leader's fsyncs take 200 ms longer: leases lost", "slow.leases_lost", "", none, none),
        row("all fsyncs take 200 ms longer: put p99", "all_slow.p99_ms", "ms", no_goals, no_goals),
        row("all fsyncs take 200 ms longer: failed puts", "all_slow.failed", "", none, none),
        row("all fsyncs take 200 ms longer: elections", "all_slow.elections", "", none, none),
        row("all fsyncs take 200 ms longer: leases lost", "all_slow.leases_lost", "", none, none),
        row(
            "256 MiB limit: kinds of burst survived",
            "memory.bursts_survived",
            "of 4",
            all_bursts,
            all_bursts,
        ),
        row(
            "three members limited to 128 MiB: writes served",
            "memory.quota_percent",
            "% of the quota",
            whole_quota,
            whole_quota,
        ),
        row(
            "three members limited to 128 MiB: serving after a restart",
            "memory.restarted",
            "of 3",
            all_members,
            all_members,
        ),
        row("without JSON clients: put p99", "json.idle_p99_us", "µs", no_goals, no_goals),
        row("50 JSON clients on another server: put p99", "json.control_p99_us", "µs", no_goals, no_goals),
        row("beside 50 JSON clients: put p99", "json.put_p99_us", "µs", no_goals, no_goals),
        row("beside 50 JSON clients: put p99, against idle", "json.times_idle", "×", no_goals, no_goals),
        row(
            "beside 50 JSON clients: put p99, against their load on another server",
            "json.times_control",
            "×",
            json,
            json,
        ),
        row("50 JSON clients: lists of 20 MB", "json.lists_per_second", "/s", no_goals, no_goals),
        row("many keys: RSS after loading the keys", "large.rss_after_fill_mib", "MiB", half, half),
        row("many keys: RSS after a restart", "large.rss_after_start_mib", "MiB", half, half),
        row(
            "many keys: anonymous RSS after a restart",
            "large.anon_after_start_mib",
            "MiB",
            no_goals,
            no_goals,
        ),
        row(
            "many keys: start to first linearizable read",
            "large.start_ms",
            "ms",
            [AtMost(0.5), AtMost(0.1)],
            [AtMost(0.5), AtMost(0.1)],
        ),
        row("start with many keys", "start.small_ms", "ms", tenth, tenth),
        row("start with ten times as many keys", "start.large_ms", "ms", tenth, tenth),
        row("many keys: put p99.9, idle", "large.idle_p999_us", "µs", no_goals, no_goals),
        row("many keys: longest put during defragmentation", "large.defrag_max_us", "µs", no_goals, no_goals),
    ]
}

fn everyday_rows() -> Vec<Row> {
    let share = |what, metric, unit, aim| {
        let goals = [Goal::AtMost(1.0), Goal::AtMost(aim)];
        row(what, metric, unit, goals, goals)
    };
    let plain = |what, metric, unit| row(what, metric, unit, [Goal::None; 2], [Goal::None; 2]);
    vec![
        share("everyday, idle: CPU", "idle.millicores", "millicores", 0.2),
        plain("everyday, idle: wake-ups", "idle.wake_ups", "/s"),
        plain("everyday, idle: written by the processes", "idle.kb", "kB/s"),
        share("everyday, 20 puts per second: CPU", "light.millicores", "millicores", 0.33),
        plain("everyday, 20 puts per second: wake-ups", "light.wake_ups", "/s"),
        plain("everyday, 20 puts per second: written by the processes", "light.kb", "kB/s"),
        share("everyday, 200 puts per second: CPU", "busy.millicores", "millicores", 0.33),
        plain("everyday, 200 puts per second: wake-ups", "busy.wake_ups", "/s"),
        plain("everyday, 200 puts per second: written by the processes", "busy.kb", "kB/s"),
        plain("everyday, afterwards: RSS", "busy.rss_mib", "MiB"),
        plain("everyday, afterwards: anonymous RSS", "busy.anon_mib", "MiB"),
        share("production, 20 puts per second: p50", "light.p50_us", "µs", 1.0),
        share("production, 20 puts per second: p99", "light.p99_us", "µs", 1.0),
        share("production, 20 puts per second: written to the volumes", "light.volume_kb", "kB/s", 0.5),
        share("production, 200 puts per second: p50", "busy.p50_us", "µs", 1.0),
        share("production, 200 puts per second: p99", "busy.p99_us", "µs", 1.0),
        share("production, 200 puts per second: written to the volumes", "busy.volume_kb", "kB/s", 0.75),
        plain("production, the round trips and the fsync without a server: p50", "control.p50_us", "µs"),
    ]
}

fn bulk_rows() -> Vec<Row> {
    let with_goals = |what, metric, unit, goals| row(what, metric, unit, goals, goals);
    let time = |what, metric| with_goals(what, metric, "ms", [Goal::AtMost(1.0), Goal::None]);
    let cpu = |what, metric| with_goals(what, metric, "ms", [Goal::AtMost(1.0), Goal::AtMost(0.3)]);
    let relative = |what, metric| with_goals(what, metric, "× control", [Goal::None, Goal::Absolute(1.25)]);
    vec![
        with_goals("control: the slower of a SHA-256 pass and a copy", "control.ms", "ms", [Goal::None; 2]),
        time("snapshot save", "save.ms"),
        relative("snapshot save", "save.times_control"),
        time("snapshot save: CPU, with the member", "save.cpu_ms"),
        time("snapshot restore", "restore.ms"),
        relative("snapshot restore", "restore.times_control"),
        time("snapshot restore: CPU", "restore.cpu_ms"),
        time("get --prefix -w json", "export.ms"),
        cpu("get --prefix -w json: CPU, with the member", "export.cpu_ms"),
        time("200 puts of 1 MB", "large_put.ms"),
        cpu("200 puts of 1 MB: CPU", "large_put.cpu_ms"),
        time("400 gets of 1 MB", "large_get.ms"),
        cpu("400 gets of 1 MB: CPU", "large_get.cpu_ms"),
        time("compaction of 200,000 deleted keys", "compaction.ms"),
        cpu("compaction of 200,000 deleted keys: CPU", "compaction.cpu_ms"),
        time("creating 20,000 watches", "new_watches.ms"),
        cpu("creating 20,000 watches: CPU", "new_watches.cpu_ms"),
    ]
}

fn operation_rows() -> Vec<Row> {
    let with_goal =
        |what, metric, unit, goal| row(what, metric, unit, [goal, Goal::None], [goal, Goal::None]);
    let half = |what, metric| with_goal(what, metric, "ms", Goal::AtMost(0.5));
    let p99 = |what, metric| with_goal(what, metric, "µs", Goal::None);
    let factor = |what, metric| with_goal(what, metric, "× before", Goal::Absolute(2.0));
    let failed = |what, metric| with_goal(what, metric, "", Goal::Absolute(0.0));
    vec![
        with_goal("start to first put: one member", "first_put.single_ms", "ms", Goal::None),
        half("start to first put: one member with peer port 0", "first_put.any_port_ms"),
        half("start to first put: three members", "first_put.cluster_ms"),
        half("10 × HashKV of 200,000 revisions: CPU", "hash_kv.cpu_ms"),
        half("10 × Hash of 200,000 revisions: CPU", "hash.cpu_ms"),
        half("paginated list of 100,000 keys beside writes", "pages.ms"),
        half("paginated list of 100,000 keys beside writes: CPU", "pages.cpu_ms"),
        half("20 such lists at once", "many_pages.ms"),
        half("20 such lists at once: CPU", "many_pages.cpu_ms"),
        half("get --hex of 100,000 keys: CPU, with the member", "hex.cpu_ms"),
        half("200 × /metrics: CPU", "metrics.cpu_ms"),
        half("200 × /metrics with gzip: CPU", "metrics.gzip_cpu_ms"),
        half("gateway, 10 lists of 20 MB: its CPU", "gateway.lists_cpu_ms"),
        half("gateway, 50 puts of 1 MB: its CPU", "gateway.puts_cpu_ms"),
        half("grpc-proxy, 10 lists of 20 MB: its CPU", "proxy.lists_cpu_ms"),
        half("grpc-proxy, a watch replays 20,000 events: its CPU", "proxy.replay_cpu_ms"),
        half("grpc-proxy, 3,000 new watches with one event each: its CPU", "proxy.watches_cpu_ms"),
        with_goal("physical compaction: duration", "compact.ms", "ms", Goal::AtMost(0.25)),
        p99("physical compaction: put p99 before", "compact.before_us"),
        p99("physical compaction: put p99 during", "compact.during_us"),
        factor("physical compaction: put p99 during", "compact.factor"),
        failed("physical compaction: failed puts", "compact.failed"),
        with_goal("lease expiry: duration", "expire.ms", "ms", Goal::Absolute(10_000.0)),
        p99("lease expiry: put p99 before", "expire.before_us"),
        p99("lease expiry: put p99 during", "expire.during_us"),
        factor("lease expiry: put p99 during", "expire.factor"),
        failed("lease expiry: failed puts", "expire.failed"),
        with_goal("volume, physical compaction: duration", "volume.compact_ms", "ms", Goal::AtMost(0.25)),
        p99("volume, physical compaction: put p99 before", "volume.compact_before_us"),
        p99("volume, physical compaction: put p99 during", "volume.compact_during_us"),
        factor("volume, physical compaction: put p99 during", "volume.compact_factor"),
        failed("volume, physical compaction: failed puts", "volume.compact_failed"),
        with_goal("volume, lease expiry: duration", "volume.expire_ms", "ms", Goal::Absolute(10_000.0)),
        p99("volume, lease expiry: put p99 before", "volume.expire_before_us"),
        p99("volume, lease expiry: put p99 during", "volume.expire_during_us"),
        factor("volume, lease expiry: put p99 during", "volume.expire_factor"),
        failed("volume, lease expiry: failed puts", "volume.expire_failed"),
    ]
}

fn production_rows() -> Vec<Row> {
    let with_goal =
        |what, metric, unit, goal| row(what, metric, unit, [goal, Goal::None], [goal, Goal::None]);
    let cost = |what, metric, unit| with_goal(what, metric, unit, Goal::AtMost(1.0));
    vec![
        cost("production, fixed rate: update p50", "steady.txn_p50_us", "µs"),
        cost("production, fixed rate: update p99", "steady.txn_p99_us", "µs"),
        cost("production, fixed rate: get p99", "steady.get_p99_us", "µs"),
        cost("production, fixed rate: watch progress p99", "steady.progress_p99_us", "µs"),
        cost("production, fixed rate: total CPU per request", "steady.cpu_us", "µs"),
        cost("production, fixed rate: written per volume and update", "steady.bytes", "bytes"),
        cost("production, fixed rate: per volume and 1,000 updates", "steady.writes", "writes"),
        cost("production, 300 watches reconnect: caught up after", "reconnect.ms", "ms"),
        cost("production, 300 watches reconnect: total CPU", "reconnect.cpu_ms", "ms"),
        with_goal("production, saturated: requests", "peak.per_second", "/s", Goal::AtLeast(1.0)),
        cost("production, saturated: update p99", "peak.txn_p99_us", "µs"),
        cost("production, saturated: total CPU per request", "peak.cpu_us", "µs"),
        cost("production, saturated: written per volume and update", "peak.bytes", "bytes"),
        cost("production, saturated: per volume and 1,000 updates", "peak.writes", "writes"),
        cost("volume: put, one client, p50", "volume.alone_p50_us", "µs"),
        cost("volume: 2,000 puts per second, p99", "volume.equal_p99_us", "µs"),
        with_goal("volume: put, 64 clients", "volume.per_second", "/s", Goal::AtLeast(3.0)),
        with_goal("volume: put, 64 clients, p99", "volume.p99_us", "µs", Goal::None),
        with_goal("volume: written per put of 2 kB", "volume.bytes_per_put", "bytes", Goal::AtMost(1.1)),
        cost("volume: per put of 2 kB", "volume.writes_per_put", "writes"),
        cost("volume's limit, puts of 256 bytes: p50", "small.p50_us", "µs"),
        cost("volume's limit, puts of 256 bytes: p99", "small.p99_us", "µs"),
        cost("volume's limit, puts of 256 bytes: written per put", "small.bytes", "bytes"),
        with_goal("volume's limit, puts of 256 bytes: writes and flushes", "small.writes", "/s", Goal::None),
        cost("volume's limit, puts of 10 kB: p50", "medium.p50_us", "µs"),
        cost("volume's limit, puts of 10 kB: p99", "medium.p99_us", "µs"),
        cost("volume's limit, puts of 10 kB: written per put", "medium.bytes", "bytes"),
        with_goal("volume's limit, puts of 10 kB: writes and flushes", "medium.writes", "/s", Goal::None),
    ]
}

fn returning_rows() -> Vec<Row> {
    let with_goal =
        |what, metric, unit, goal| row(what, metric, unit, [goal, Goal::None], [goal, Goal::None]);
    vec![
        with_goal("returning clients: all served after", "return.ms", "ms", Goal::AtMost(0.33)),
        with_goal("returning clients: CPU", "return.cpu_ms", "ms", Goal::None),
        with_goal("returning clients: errors", "return.errors", "", Goal::Absolute(0.0)),
        with_goal("returning clients: control", "return.control_ms", "ms", Goal::None),
        with_goal("returning through grpc-proxy: all served after", "proxied.ms", "ms", Goal::AtMost(1.0)),
        with_goal("returning through grpc-proxy: CPU, with the proxy", "proxied.cpu_ms", "ms", Goal::None),
        with_goal("returning through grpc-proxy: errors", "proxied.errors", "", Goal::Absolute(0.0)),
        with_goal("returning through grpc-proxy: control", "proxied.control_ms", "ms", Goal::None),
        with_goal("returning, one user each: all served after", "users.ms", "ms", Goal::AtMost(1.0)),
        with_goal("returning, one user each: p99 of a put", "users.put_p99_ms", "ms", Goal::Absolute(50.0)),
        with_goal("returning, one user each: CPU", "users.cpu_ms", "ms", Goal::None),
        with_goal("returning, one user each: errors", "users.errors", "", Goal::Absolute(0.0)),
        with_goal("returning, one user each: control", "users.control_ms", "ms", Goal::None),
    ]
}

/// The table rows that show how much a background operation slows down puts: the p99.9 put latency during the
/// operation, divided by the p99.9 of the idle server. Each entry is the row's name, its metric, and two goals (the
/// minimum requirement and the stretch goal).
const RELATIVE_TO_IDLE: [(&str, &str, [Goal; 2]); 4] = [
    ("put p99.9 during compaction", "large.compaction_p999_us", BACKGROUND_GOALS),
    ("put p99.9 during snapshot save", "large.snapshot_p999_us", BACKGROUND_GOALS),
    ("put p99.9 during full ranges", "large.range_p999_us", BACKGROUND_GOALS),
    ("put p99.9 during defragmentation", "large.defrag_p999_us", [Goal::None, Goal::None]),
];
const BACKGROUND_GOALS: [Goal; 2] = [Goal::Absolute(3.0), Goal::Absolute(1.5)];

/// Renders the results of several comparisons as one table.
pub fn render(runs: &[Results]) -> String {
    let Some(Results { labels: [a, b], .. }) = runs.first() else { return String::new() };
    let mut table = Table::default();
    let _ = writeln!(table.rows, "| what | server on | {a} | {b} | {b} / {a} |");
    let _ = writeln!(table.rows, "|---|---|---:|---:|---:|");
    let mut notes = String::new();
    for results in runs {
        for &placement in results.values.keys() {
            let groups = [
                everyday_rows(),
                rows(results.sync_us),
                bulk_rows(),
                operation_rows(),
                production_rows(),
                returning_rows(),
            ];
            for row in groups.into_iter().flatten() {
                let Some(values) = results.medians(placement, row.metric) else { continue };
                let what = format!("{}{}", row_prefix(results), row.what);
                let goals = if placement == Placement::One { row.one } else { row.both };
                table.row(&what, placement, values, row.unit, goals);
            }
            for (thread, metric) in serial_threads::THREADS {
                let Some(values) = results.values[&placement].get(metric) else { continue };
                let what = format!("three members: CPU per put of the leader's {thread} thread, µs");
                table.row_without_ratio(&what, placement, values.each_ref().map(|rounds| median(rounds)));
            }
            let Some(idle) = results.medians(placement, "large.idle_p999_us") else { continue };
            for (what, metric, goals) in RELATIVE_TO_IDLE {
                let Some([a, b]) = results.medians(placement, metric) else { continue };
                // Prefix the row's name with the listener settings only if `--separate-http-port` was used. With
                // `--tls` alone, these rows keep the unprefixed names that they have always had.
                let prefix = if results.separate_http_port { row_prefix(results) } else { "" };
                table.row(&format!("{prefix}{what}"), placement, [a / idle[0], b / idle[1]], "× idle", goals);
            }
        }
        for (placement, rows) in &results.scale {
            for row in rows {
                table.row_without_ratio(&row.what, *placement, row.values);
            }
        }
        let _ = writeln!(
            notes,
            "\nAppending 2,300 bytes and calling fsync on this disk takes {:.0} µs (median).",
            results.sync_us
        );
        echo_lines(results, &mut notes);
        notes += &super::chart::render(results);
    }
    if !table.missed.is_empty() {
        notes = format!("\nMissed goals:\n{}{notes}", table.missed);
    }
    table.rows + &notes
}

/// Returns the text that is put before a row's name to show the listener settings of the run, such as "over TLS: ".
fn row_prefix(results: &Results) -> &'static str {
    match (results.tls, results.separate_http_port) {
        (false, false) => "",
        (true, false) => "over TLS: ",
        (false, true) => "separate HTTP port: ",
        (true, true) => "over TLS, separate HTTP port: ",
    }
}

#[derive(Default)]
struct Table {
    rows: String,
    /// The missed goals, one per line.
    missed: String,
}

impl Table {
    fn row_without_ratio(&mut self, what: &str, placement: Placement, values: [Option<f64>; 2]) {
        let [a, b] = values.map(|value| value.map(number).unwrap_or_default());
        let _ = writeln!(self.rows, "| {what} | {} | {a} | {b} | |", placement.name());
    }

    fn row(&mut self, what: &str, placement: Placement, [a, b]: [f64; 2], unit: &str, goals: [Goal; 2]) {
        let (place, ratio) =
            (placement.name(), if a == 0.0 { String::new() } else { format!("{:.2}", b / a) });
        // A value without a unit is a count.
        let values =
            [a, b].map(
                |value| if unit.is_empty() { value.to_string() } else { format!("{} {unit}", number(value)) },
            );
        let _ = writeln!(self.rows, "| {what} | {place} | {} | {} | {ratio} |", values[0], values[1]);
        let [must, aim] = goals;
        let (word, goal) = match (must.holds(a, b), aim.holds(a, b)) {
            (Some(false), _) => ("must be", must),
            (_, Some(false)) => ("aims at", aim),
            _ => return,
        };
        let _ = writeln!(self.missed, "- {what}, {place}: {word} {}", goal.text(unit));
    }
}

fn echo_lines(results: &Results, out: &mut String) {
    for (placement, [puts, reads]) in &results.echo {
        let share = |metric: &str, ceiling: f64| match results.medians(*placement, metric) {
            Some([a, b]) => format!(" ({:.0} % and {:.0} %)", a / ceiling * 100.0, b / ceiling * 100.0),
            None => String::new(),
        };
        let _ = writeln!(
            out,
            "Bare RPC, {}: {} puts/s{}, {} reads/s{}.",
            placement.name(),
            number(*puts),
            share("put.per_second", *puts),
            number(*reads),
            share("get.per_second", *reads)
        );
    }
}

/// Formats a number with at least three significant digits and with thousands separators.
pub(super) fn number(value: f64) -> String {
    let decimals = match value.abs() {
        0.0..10.0 => 2,
        10.0..100.0 => 1,
        _ => 0,
    };
    let text = format!("{value:.decimals$}");
    let (whole, fraction) =
        text.split_once('.').map_or((text.as_str(), None), |(whole, rest)| (whole, Some(rest)));
    let mut grouped = String::new();
    for (index, digit) in whole.chars().enumerate() {
        if index > 0 && (whole.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    match fraction {
        Some(fraction) => format!("{grouped}.{fraction}"),
        None => grouped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped() {
        assert_eq!(number(1_234_567.8), "1,234,568");
        assert_eq!(number(12.34), "12.3");
        assert_eq!(number(0.5), "0.50");
        assert_eq!(number(123.0), "123");
    }

    #[test]
    fn rows_measured_with_a_separate_http_port_have_their_own_names() {
        let mut results = Results { tls: true, separate_http_port: true, ..Default::default() };
        for which in 0..2 {
            let figures =
                vec![("get.cpu_us", 5.0), ("large.idle_p999_us", 1.0), ("large.range_p999_us", 1.0)];
            results.add(Placement::One, which, figures);
        }
        let text = render(&[results]);
        for row in ["server CPU per linearizable get", "put p99.9 during full ranges"] {
            assert!(text.contains(&format!("| over TLS, separate HTTP port: {row} |")), "{text}");
        }
    }

    #[test]
    fn results_without_the_http_port_key_mean_a_shared_port() {
        let json = r#"{"labels":["a","b"],"values":{},"sync_us":1.0,"echo":{},"tls":true}"#;
        assert_eq!(row_prefix(&serde_json::from_str(json).unwrap()), "over TLS: ");
    }

    #[test]
    fn all_runs_share_one_table_followed_by_missed_goals() {
        let labels = ["etcd".to_owned(), "ours".to_owned()];
        let mut plain = Results { labels: labels.clone(), ..Default::default() };
        plain.add(Placement::One, 0, vec![("put.per_second", 25_000.0), ("put.cpu_us", 36.0)]);
        plain.add(Placement::One, 1, vec![("put.per_second", 110_000.0), ("put.cpu_us", 10.0)]);
        let mut encrypted = Results { labels, tls: true, ..Default::default() };
        encrypted.add(Placement::Both, 0, vec![("put.per_second", 10_000.0)]);
        encrypted.add(Placement::Both, 1, vec![("put.per_second", 90_000.0)]);
        let expected = "| what | server on | etcd | ours | ours / etcd |\n|---|---|---:|---:|---:|\n\
            | put, 1,000 clients | one core | 25,000 /s | 110,000 /s | 4.40 |\n\
            | server CPU per put | one core | 36.0 µs | 10.0 µs | 0.28 |\n\
            | over TLS: put, 1,000 clients | both cores | 10,000 /s | 90,000 /s | 9.00 |\n\
            \nMissed goals:\n\
            - put, 1,000 clients, one core: aims at ≥ 7×\n\
            - server CPU per put, one core: must be ≤ 0.25×\n";
        let text = render(&[plain, encrypted]);
        assert!(text.starts_with(expected), "{text}");
    }
}
