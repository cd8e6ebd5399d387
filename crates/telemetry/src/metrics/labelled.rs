//! Metric families whose series are created on first use.

use std::sync::Arc;

use parking_lot::RwLock;

use super::kinds::{Counter, Gauge};
use super::text::{Exposition, Kind, Labels};

/// A metric family with one value per combination of label values.
#[derive(Debug)]
pub struct Labelled<T, const COUNT: usize> {
    /// The series, sorted by label values.
    series: RwLock<Vec<Series<T, COUNT>>>,
}

type Series<T, const COUNT: usize> = ([String; COUNT], Arc<T>);

/// Returns the index of the series with these labels, or the index at which to insert it.
fn position<T, const COUNT: usize>(
    series: &[Series<T, COUNT>],
    labels: &[&str; COUNT],
) -> Result<usize, usize> {
    series.binary_search_by(|(values, _)| values.each_ref().map(String::as_str).cmp(labels))
}

impl<T, const COUNT: usize> Default for Labelled<T, COUNT> {
    fn default() -> Self {
        Self { series: RwLock::default() }
    }
}

impl<T: Default, const COUNT: usize> Labelled<T, COUNT> {
    /// Returns the series with these labels, creating it if necessary. The lookup takes a lock, so frequent callers
    /// should keep the result.
    pub fn with(&self, labels: [&str; COUNT]) -> Arc<T> {
        {
            let series = self.series.read();
            if let Ok(at) = position(&series, &labels) {
                return series[at].1.clone();
            }
        }
        let mut series = self.series.write();
        let at = position(&series, &labels).unwrap_or_else(|at| {
            series.insert(at, (labels.map(str::to_owned), Arc::default()));
            at
        });
        series[at].1.clone()
    }

    /// Removes all series. This is useful for families in which only one series is valid at a time.
    pub fn clear(&self) {
        self.series.write().clear();
    }

    fn for_each(&self, names: [&'static str; COUNT], mut action: impl FnMut(Labels<'_>, &T)) {
        for (values, value) in self.series.read().iter() {
            let labels: [(&'static str, &str); COUNT] =
                std::array::from_fn(|at| (names[at], values[at].as_str()));
            action(&labels, value);
        }
    }
}

impl<const COUNT: usize> Labelled<Gauge, COUNT> {
    /// Replaces all series atomically. A concurrent scrape sees either the old set or the new one.
    pub fn replace(&self, series: impl IntoIterator<Item = ([String; COUNT], i64)>) {
        let new = Self::default();
        for (labels, value) in series {
            new.with(labels.each_ref().map(String::as_str)).set(value);
        }
        *self.series.write() = new.series.into_inner();
    }
}

impl<const COUNT: usize> Labelled<Counter, COUNT> {
    /// Replaces all series atomically, for counters that mirror totals kept elsewhere.
    pub fn replace_counts(&self, series: impl IntoIterator<Item = ([String; COUNT], u64)>) {
        let new = Self::default();
        for (labels, count) in series {
            new.with(labels.each_ref().map(String::as_str)).set(count);
        }
        *self.series.write() = new.series.into_inner();
    }

    /// Increments the series with these labels. This is cheaper than calling `with`, because it does not clone the
    /// series' `Arc`. The difference matters for counters that all worker threads increment on every request.
    pub fn inc(&self, labels: [&str; COUNT]) {
        {
            let series = self.series.read();
            if let Ok(at) = position(&series, &labels) {
                return series[at].1.inc();
            }
        }
        self.with(labels).inc();
    }
}

/// Writes a labelled family to an [`Exposition`].
pub(super) trait Print<const COUNT: usize> {
    fn print(
        &self,
        out: &mut Exposition,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; COUNT],
    );
}

impl<const COUNT: usize> Print<COUNT> for Labelled<Counter, COUNT> {
    fn print(
        &self,
        out: &mut Exposition,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; COUNT],
    ) {
        self.for_each(labels, |labels, value| {
            out.value(name, Kind::Counter, help, labels, value.get() as f64)
        });
    }
}

impl<const COUNT: usize> Print<COUNT> for Labelled<Gauge, COUNT> {
    fn print(
        &self,
        out: &mut Exposition,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; COUNT],
    ) {
        self.for_each(labels, |labels, value| out.value(name, Kind::Gauge, help, labels, value.get() as f64));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrape_sees_either_the_old_or_the_new_series() {
        let gauge = Labelled::<Gauge, 1>::default();
        let set = |names: [&str; 2]| gauge.replace(names.map(|name| ([name.to_owned()], 1)));
        set(["a", "b"]);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..10_000 {
                    set(["b", "c"]);
                    set(["a", "b"]);
                }
            });
            for _ in 0..10_000 {
                let mut seen = 0;
                gauge.for_each(["name"], |_, _| seen += 1);
                assert_eq!(seen, 2);
            }
        });
    }
}
