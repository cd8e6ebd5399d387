//! Parses a member's metrics in the Prometheus text format, and compares two samples of them.
//!
//! Lines have the form `name{label="value",...} number`. Comments and malformed lines are skipped.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Serialize, Serializer};

/// The number of completed gRPC requests, by method and status code.
pub type Calls = BTreeMap<(String, String), f64>;

/// One sample of all counters and gauges.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Metrics {
    series: BTreeMap<String, Vec<Series>>,
}

#[derive(Clone, Debug, PartialEq)]
struct Series {
    labels: Vec<(String, String)>,
    value: f64,
}

impl Series {
    fn label(&self, name: &str) -> &str {
        self.labels.iter().find(|(label, _)| label == name).map_or("", |(_, value)| value)
    }
}

impl Metrics {
    pub fn parse(page: &str) -> Self {
        let mut series: BTreeMap<String, Vec<Series>> = BTreeMap::new();
        // No check uses the metrics of the Go runtime or of the HTTP handler.
        let skipped = ["#", "go_", "promhttp_"];
        for line in page.lines().filter(|line| !skipped.iter().any(|start| line.starts_with(start))) {
            if let Some((name, read)) = parse_line(line) {
                series.entry(name.to_owned()).or_default().push(read);
            }
        }
        Self { series }
    }

    /// Returns the sum over all labels, or `None` if the metric does not exist.
    pub fn value(&self, name: &str) -> Option<f64> {
        let series = self.series.get(name)?;
        Some(series.iter().map(|series| series.value).sum())
    }

    /// Returns the value of the series that has all of these labels.
    pub(crate) fn labelled(&self, name: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let mut all = self.series.get(name)?.iter();
        let found = all.find(|series| labels.iter().all(|(label, value)| series.label(label) == *value));
        found.map(|series| series.value)
    }

    /// Returns the sums grouped by one label.
    pub fn by(&self, name: &str, label: &str) -> BTreeMap<&str, f64> {
        let mut sums = BTreeMap::new();
        for series in self.series.get(name).into_iter().flatten() {
            *sums.entry(series.label(label)).or_default() += series.value;
        }
        sums
    }

    /// Whether the member runs retcd. Every release has exported this metric.
    pub(crate) fn is_from_retcd(&self) -> bool {
        self.value("retcd_apply_batch_entries_total").is_some()
    }

    /// Whether the member has a connection to this peer; `None` if it never had one.
    pub fn is_connected(&self, peer: u64) -> Option<bool> {
        let peers = self.by("etcd_network_active_peers", "Remote");
        peers.get(format!("{peer:x}").as_str()).map(|count| *count > 0.0)
    }

    /// Returns the number of completed gRPC requests, by method and status code.
    pub fn calls(&self) -> Calls {
        let mut sums = BTreeMap::new();
        for series in self.series.get("grpc_server_handled_total").into_iter().flatten() {
            let call = (series.label("grpc_method").to_owned(), series.label("grpc_code").to_owned());
            *sums.entry(call).or_default() += series.value;
        }
        sums
    }

    fn buckets(&self, name: &str, (label, value): (&str, &str)) -> BTreeMap<Bound, f64> {
        let mut buckets = BTreeMap::new();
        for series in self.series.get(&format!("{name}_bucket")).into_iter().flatten() {
            if label.is_empty() || series.label(label) == value {
                let bound = series.label("le").parse().unwrap_or(f64::INFINITY);
                *buckets.entry(Bound(bound)).or_default() += series.value;
            }
        }
        buckets
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Bound(f64);

impl Eq for Bound {}

impl Ord for Bound {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Bound {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

fn parse_line(line: &str) -> Option<(&str, Series)> {
    let end = line.find(['{', ' '])?;
    let (name, mut rest) = line.split_at(end);
    let mut labels = Vec::new();
    if let Some(inner) = rest.strip_prefix('{') {
        rest = parse_labels(inner, &mut labels)?;
    }
    // A timestamp may follow the value.
    let value = rest.split_whitespace().next()?.parse().ok()?;
    Some((name, Series { labels, value }))
}

/// Parses labels up to the closing brace, and returns the rest of the line.
fn parse_labels<'a>(mut rest: &'a str, labels: &mut Vec<(String, String)>) -> Option<&'a str> {
    loop {
        rest = rest.trim_start_matches([',', ' ']);
        if let Some(behind) = rest.strip_prefix('}') {
            return Some(behind);
        }
        let (name, quoted) = rest.split_once("=\"")?;
        let (mut value, mut characters) = (String::new(), quoted.char_indices());
        loop {
            match characters.next()? {
                (end, '"') => {
                    rest = &quoted[end + 1..];
                    break;
                }
                (_, '\\') => match characters.next()?.1 {
                    'n' => value.push('\n'),
                    other => value.push(other),
                },
                (_, other) => value.push(other),
            }
        }
        labels.push((name.trim().to_owned(), value));
    }
}

impl Serialize for Metrics {
    /// Serializes the sample as a map from series to value.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.series.iter().flat_map(|(name, all)| {
            all.iter().map(move |series| {
                let labels: Vec<_> =
                    series.labels.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
                (format!("{name}{{{}}}", labels.join(",")), series.value)
            })
        }))
    }
}

/// Two samples of one member's metrics.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Samples {
    pub first: Metrics,
    pub last: Metrics,
    /// The time of the first sample, in seconds since 1970.
    pub begun: f64,
    /// The time between the samples.
    pub seconds: f64,
    /// The member's uptime at the last sample, if it reports its start time.
    pub uptime_seconds: Option<f64>,
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

fn uptime(metrics: &Metrics) -> Option<f64> {
    Some((now() - metrics.value("process_start_time_seconds")?).max(0.0))
}

/// The minimum number of observations for a meaningful percentile.
const MIN_OBSERVATIONS: f64 = 50.0;

/// The text appended to a reported value that was measured over the member's whole uptime, and not just between the two
/// metrics samples.
pub const SINCE_START: &str = " since it started";

/// A latency computed from a histogram.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Latency {
    pub seconds: f64,
    /// [`SINCE_START`], or empty if the value covers the time between the samples.
    pub when: &'static str,
}

impl Samples {
    /// Records the first sample, which was taken just now.
    pub fn begin(first: Metrics) -> Self {
        Self { last: first.clone(), uptime_seconds: uptime(&first), first, begun: now(), seconds: 0.0 }
    }

    /// Adds the second sample, which was taken just now.
    pub fn complete(&self, last: Metrics) -> Self {
        let seconds = (now() - self.begun).max(0.0);
        Self { first: self.first.clone(), uptime_seconds: uptime(&last), last, begun: self.begun, seconds }
    }

    /// Returns the value of a gauge in the last sample.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.last.value(name)
    }

    /// Returns the increase of a counter between the samples.
    pub fn grown(&self, name: &str) -> Option<f64> {
        Some(self.last.value(name)? - self.first.value(name).unwrap_or_default())
    }

    /// Returns the mean duration of the operations that a histogram recorded between the two samples. Returns `None` if
    /// there were fewer than two operations, or if their total duration is at most the fraction `part` of the time
    /// between the samples.
    ///
    /// This detects very slow operations, which are too few to affect a percentile over the member's whole uptime.
    pub(crate) fn mean_of_long(&self, name: &str, part: f64) -> Option<f64> {
        let [sum, count] = ["sum", "count"].map(|what| self.grown(&format!("{name}_{what}")));
        let (sum, count) = (sum?, count?);
        (count >= 2.0 && sum > self.seconds * part).then(|| sum / count)
    }

    /// Returns the increases of a counter, grouped by one label. Groups that did not increase are omitted.
    pub(crate) fn grown_by(&self, name: &str, label: &str) -> BTreeMap<&str, f64> {
        let before = self.first.by(name, label);
        let grown = self.last.by(name, label).into_iter();
        let grown = grown.map(|(value, sum)| (value, sum - before.get(value).copied().unwrap_or_default()));
        grown.filter(|(_, grown)| *grown > 0.0).collect()
    }

    /// Returns a percentile of a histogram, and the period that it covers. It is computed from the observations between
    /// the two samples if there are enough, and otherwise from all observations since the member started. Returns `None`
    /// if those are also too few.
    pub(crate) fn latency(&self, name: &str, part: f64) -> Option<Latency> {
        self.latency_of(name, ("", ""), part, MIN_OBSERVATIONS)
    }

    /// Like [`Self::latency`], but only for the series with this label, and with at least `fewest` observations.
    pub(crate) fn latency_of(
        &self,
        name: &str,
        label: (&str, &str),
        part: f64,
        fewest: f64,
    ) -> Option<Latency> {
        let now = self.percentile_between(name, label, part, fewest);
        let ever = || percentile(&self.last.buckets(name, label), part, fewest);
        let now = now.map(|seconds| Latency { seconds, when: "" });
        now.or_else(|| ever().map(|seconds| Latency { seconds, when: SINCE_START }))
    }

    fn percentile_between(&self, name: &str, label: (&str, &str), part: f64, fewest: f64) -> Option<f64> {
        let (first, last) = (self.first.buckets(name, label), self.last.buckets(name, label));
        let between =
            last.into_iter().map(|(bound, count)| (bound, count - first.get(&bound).unwrap_or(&0.0)));
        percentile(&between.collect(), part, fewest)
    }
}

/// Computes a percentile by linear interpolation within its bucket.
fn percentile(buckets: &BTreeMap<Bound, f64>, part: f64, fewest: f64) -> Option<f64> {
    let total = *buckets.last_key_value()?.1;
    if total < fewest {
        return None;
    }
    let (mut lower, mut below) = (0.0, 0.0);
    for (&Bound(upper), &count) in buckets {
        if count >= total * part {
            // Interpolate within the bucket. That is impossible in the last bucket (`+Inf`), for which the lower bound
            // is returned.
            let within = (total * part - below) / (count - below);
            return Some(if upper.is_finite() { lower + (upper - lower) * within } else { lower });
        }
        (lower, below) = (upper, count);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# HELP a b\n# TYPE a counter\na 1.5e+01\nb{x=\"1\",y=\"q\\\"}\\\\\"} 2 1700000000\n\
                        b{x=\"2\"} 3\nbroken\nb{x=\"2} 3\nc{} +Inf\n";

    #[test]
    fn metrics_are_parsed_and_malformed_lines_are_skipped() {
        let metrics = Metrics::parse(PAGE);
        assert_eq!(
            (metrics.value("a"), metrics.value("b"), metrics.value("d")),
            (Some(15.0), Some(5.0), None)
        );
        assert_eq!(metrics.by("b", "y"), BTreeMap::from([("q\"}\\", 2.0), ("", 3.0)]));
        assert_eq!(metrics.value("c"), Some(f64::INFINITY));
    }

    #[test]
    fn recent_slow_operations_show_despite_a_fast_history() {
        let check = |count: u32, sum: f64, expected| {
            let page = |count, sum| Metrics::parse(&format!("h_sum {sum}\nh_count {count}\n"));
            let (first, last) = (page(1_000_000, 2000.0), page(1_000_000 + count, 2000.0 + sum));
            let samples = Samples { first, last, seconds: 2.0, ..Samples::default() };
            assert_eq!(samples.mean_of_long("h", 0.25), expected, "{count} in {sum} s");
        };
        check(4, 2.0, Some(0.5));
        check(1, 1.0, None);
        check(100, 0.2, None);
    }

    fn histogram(counts: [u32; 4]) -> Metrics {
        let [a, b, c, all] = counts;
        Metrics::parse(&format!(
            "h_bucket{{le=\"0.001\"}} {a}\nh_bucket{{le=\"0.002\"}} {b}\nh_bucket{{le=\"0.004\"}} {c}\nh_bucket{{le=\"+Inf\"}} {all}\n"
        ))
    }

    #[test]
    fn percentiles_of_the_time_between_or_of_all_time() {
        let check = |first, last, part, expected: Option<(f64, &'static str)>| {
            let samples = Samples { first: histogram(first), last: histogram(last), ..Samples::default() };
            let expected = expected.map(|(seconds, when)| Latency { seconds, when });
            assert_eq!(samples.latency("h", part), expected, "{first:?} {last:?}");
        };
        check([1000; 4], [1000, 1000, 1100, 1100], 0.5, Some((0.003, "")));
        check([1000; 4], [1000; 4], 0.5, Some((0.0005, SINCE_START)));
        check([0, 0, 0, 3], [0, 0, 0, 9], 0.5, None);
        check([0; 4], [0, 0, 0, 90], 0.99, Some((0.004, "")));
    }
}
