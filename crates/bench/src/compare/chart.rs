//! Draws the request rates of a comparison as bars of text.

use std::fmt::Write;

use super::Results;
use super::table::number;

/// The name and the metric of each pair of bars.
const RATES: [(&str, &str); 4] = [
    ("put", "put.per_second"),
    ("get", "get.per_second"),
    ("Kubernetes txn", "txn.per_second"),
    ("put, 3 members", "cluster.put_per_second"),
];
/// The length of the longest bar, in characters.
const WIDTH: usize = 40;

/// Returns one chart for each placement in which any of the rates was measured.
pub(super) fn render(results: &Results) -> String {
    let mut text = String::new();
    let label_width = results.labels.iter().map(|label| label.chars().count()).max().unwrap_or(0);

    for &placement in results.values.keys() {
        let rates =
            RATES.iter().filter_map(|(name, metric)| Some((*name, results.medians(placement, metric)?)));
        let Some(highest) = rates.clone().flat_map(|(_, values)| values).reduce(f64::max) else { continue };

        let _ = writeln!(text, "\nRequests per second on {}\n", placement.name());
        for (name, values) in rates {
            for ((name, label), value) in [name, ""].into_iter().zip(&results.labels).zip(values) {
                let bar = "█".repeat((value / highest * WIDTH as f64).round() as usize);
                let _ = writeln!(text, "{name:<16}{label:<label_width$}  {bar} {}", number(value));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::Placement;

    #[test]
    fn bars_are_proportional_to_the_rates() {
        let mut results = Results { labels: ["etcd".into(), "retcd".into()], ..Default::default() };
        for (which, rate) in [(0, 1000.0), (1, 10_000.0)] {
            results.add(Placement::One, which, vec![("get.per_second", rate)]);
            results.add(Placement::Both, which, vec![("failover.resume_ms", 5.0)]);
        }

        let longest = format!("                retcd  {} 10,000", "█".repeat(40));
        let expected =
            ["", "Requests per second on one core", "", "get             etcd   ████ 1,000", &longest];
        assert_eq!(render(&results).lines().collect::<Vec<_>>(), expected);
    }
}
