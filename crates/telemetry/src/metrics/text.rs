//! The Prometheus text exposition format, as Go's client library writes it.
//!
//! Families are sorted by name, and each has a HELP and a TYPE line. Labels are sorted by name, and series by label
//! values. Counters and gauges are printed as floats in Go's shortest form (`2.147483648e+09`). Histogram counts are
//! printed as integers.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use gotext::float;

use super::kinds::Histogram;

/// The `Content-Type` of a scrape response.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";
/// An estimate of the size of a family's HELP and TYPE lines.
const COMMENT_BYTES: usize = 256;

/// The type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of observations over buckets.
    Histogram,
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The labels of a series as name-value pairs, sorted by name.
pub type Labels<'l> = &'l [(&'static str, &'l str)];

struct Family {
    kind: Kind,
    help: &'static str,
    /// The position of each series' lines in [`Exposition::lines`], by its [`sort_key`].
    series: BTreeMap<Vec<u8>, Range<usize>>,
}

/// Collects metric families and renders them as a scrape response.
#[derive(Default)]
pub struct Exposition {
    families: BTreeMap<&'static str, Family>,
    /// The lines of all series, in the order in which they were added.
    lines: String,
    /// The rendered labels of the series that is being added, without braces.
    labels: String,
}

impl Exposition {
    /// Adds a counter or gauge series.
    pub fn value(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &'static str,
        labels: Labels<'_>,
        value: f64,
    ) {
        let start = self.begin_series(labels);
        self.write_name(name, "", None);
        self.lines.push_str(&float(value));
        self.lines.push('\n');
        self.end_series(name, kind, help, labels, start);
    }

    /// Adds a histogram series.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        histogram: &Histogram,
    ) {
        self.distribution(name, help, labels, histogram.read());
    }

    /// Adds a histogram series from the values returned by [`Histogram::read`].
    pub fn distribution(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        (buckets, sum, count): (Vec<(f64, u64)>, f64, u64),
    ) {
        let start = self.begin_series(labels);

        for (bound, below) in buckets.into_iter().chain([(f64::INFINITY, count)]) {
            self.write_name(name, "_bucket", Some(bound));
            let _ = writeln!(self.lines, "{below}");
        }
        self.write_name(name, "_sum", None);
        let _ = writeln!(self.lines, "{}", float(sum));
        self.write_name(name, "_count", None);
        let _ = writeln!(self.lines, "{count}");

        self.end_series(name, Kind::Histogram, help, labels, start);
    }

    /// Returns the rendered text of all families.
    pub fn finish(self) -> String {
        let mut out = String::with_capacity(self.lines.len() + self.families.len() * COMMENT_BYTES);
        for (name, family) in self.families {
            let help = family.help.replace('\\', "\\\\").replace('\n', "\\n");
            let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {}", family.kind.name());
            for lines in family.series.into_values() {
                out.push_str(&self.lines[lines]);
            }
        }
        out
    }

    /// Renders the labels once for all lines of a series. Returns the position of its first line.
    fn begin_series(&mut self, labels: Labels<'_>) -> usize {
        self.labels.clear();
        for (name, value) in labels {
            if !self.labels.is_empty() {
                self.labels.push(',');
            }
            self.labels.push_str(name);
            self.labels.push_str("=\"");
            self.labels.push_str(&escape(value));
            self.labels.push('"');
        }
        self.lines.len()
    }

    /// Writes `name_suffix{labels,le="bound"}` and a space. The braces are omitted if there are no labels.
    fn write_name(&mut self, name: &str, suffix: &str, bound: Option<f64>) {
        self.lines.push_str(name);
        self.lines.push_str(suffix);
        if self.labels.is_empty() && bound.is_none() {
            self.lines.push(' ');
            return;
        }

        self.lines.push('{');
        self.lines.push_str(&self.labels);
        if let Some(bound) = bound {
            self.lines.push_str(if self.labels.is_empty() { "le=\"" } else { ",le=\"" });
            self.lines.push_str(&float(bound));
            self.lines.push('"');
        }
        self.lines.push_str("} ");
    }

    /// Assigns the lines from `start` onwards to a family. They replace an earlier series with the same labels.
    fn end_series(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &'static str,
        labels: Labels<'_>,
        start: usize,
    ) {
        debug_assert!(labels.is_sorted_by(|a, b| a.0 < b.0), "labels of {name} are not sorted");
        let family =
            self.families.entry(name).or_insert_with(|| Family { kind, help, series: BTreeMap::new() });
        family.series.insert(sort_key(labels), start..self.lines.len());
    }
}

/// Returns bytes that sort like the list of label values. A zero ends each value. The other bytes are raised by one to keep
/// them apart from it, which cannot overflow because UTF-8 never contains 0xff.
fn sort_key(labels: Labels<'_>) -> Vec<u8> {
    let mut key = Vec::with_capacity(labels.iter().map(|(_, value)| value.len() + 1).sum());
    for (_, value) in labels {
        key.extend(value.bytes().map(|byte| byte + 1));
        key.push(0);
    }
    key
}

fn escape(value: &str) -> Cow<'_, str> {
    if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").into()
    } else {
        value.into()
    }
}

#[cfg(test)]
mod tests {
    use super::super::kinds::TTL;
    use super::*;

    #[test]
    fn families_and_series_are_sorted() {
        let mut out = Exposition::default();
        out.value("b_total", Kind::Counter, "second\nline", &[("code", "Z"), ("method", "a")], 2.0);
        out.value("b_total", Kind::Counter, "second\nline", &[("code", "A"), ("method", "\"q\"\\")], 1.0);
        out.value("a", Kind::Gauge, "first", &[], -1.0);
        assert_eq!(
            out.finish(),
            "# HELP a first\n# TYPE a gauge\na -1\n# HELP b_total second\\nline\n# TYPE b_total counter\n\
             b_total{code=\"A\",method=\"\\\"q\\\"\\\\\"} 1\nb_total{code=\"Z\",method=\"a\"} 2\n"
        );
    }

    #[test]
    fn a_value_sorts_before_its_extensions_and_a_repeated_series_replaces_the_first() {
        let mut out = Exposition::default();
        for (first, second, value) in
            [("a\n", "a", 1.0), ("a", "z", 2.0), ("a\0", "a", 3.0), ("", "é", 4.0), ("a", "z", 5.0)]
        {
            out.value("m", Kind::Gauge, "help", &[("x", first), ("y", second)], value);
        }

        assert_eq!(
            out.finish(),
            "# HELP m help\n# TYPE m gauge\nm{x=\"\",y=\"é\"} 4\nm{x=\"a\",y=\"z\"} 5\n\
             m{x=\"a\0\",y=\"a\"} 3\nm{x=\"a\\n\",y=\"a\"} 1\n"
        );
    }

    #[test]
    fn a_histogram_without_labels_has_braces_only_for_its_bounds() {
        let mut out = Exposition::default();
        out.distribution("h", "help", &[], (vec![(0.5, 1)], 2.25, 2));

        assert_eq!(
            out.finish(),
            "# HELP h help\n# TYPE h histogram\nh_bucket{le=\"0.5\"} 1\nh_bucket{le=\"+Inf\"} 2\nh_sum 2.25\nh_count 2\n"
        );
    }

    #[test]
    fn histograms_print_bounds_sum_and_count() {
        let histogram = Histogram::new(&TTL);
        histogram.observe_raw(60);
        let mut out = Exposition::default();
        out.histogram("h", "help", &[("op", "x")], &histogram);
        let text = out.finish();
        assert!(text.contains("h_bucket{op=\"x\",le=\"32\"} 0\nh_bucket{op=\"x\",le=\"64\"} 1\n"));
        assert!(text.contains("h_bucket{op=\"x\",le=\"1.048576e+06\"} 1\n"));
        assert!(
            text.ends_with("h_bucket{op=\"x\",le=\"+Inf\"} 1\nh_sum{op=\"x\"} 60\nh_count{op=\"x\"} 1\n")
        );
    }
}
