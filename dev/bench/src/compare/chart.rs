//! Draws the request rates of a comparison as bars, in text or as an image.

use std::fmt::Write;

use super::Results;
use super::table::number;

/// The name and the metric of each pair of bars.
const RATES: [(&str, &str); 6] = [
    ("put", "put.per_second"),
    ("get", "get.per_second"),
    ("Kubernetes txn", "txn.per_second"),
    ("put, 3 members", "cluster.put_per_second"),
    ("put, volume", "volume.per_second"),
    ("production", "peak.per_second"),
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

/// Returns an SVG image with the rates of these comparisons.
pub fn svg(runs: &[Results]) -> String {
    const COLOURS: [&str; 2] = ["#8c959f", "#0969da"];
    const PAIR_HEIGHT: usize = 52;
    const LONGEST_BAR: f64 = 400.0;

    let mut pairs = Vec::new();
    for results in runs {
        for &placement in results.values.keys() {
            let pair = |(name, metric)| {
                Some((name, placement, &results.labels, results.medians(placement, metric)?))
            };
            pairs.extend(RATES.into_iter().filter_map(pair));
        }
    }
    let highest = pairs.iter().flat_map(|(.., values)| *values).fold(1.0, f64::max);

    let height = (pairs.len() + 1) * PAIR_HEIGHT;
    let mut image = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="740" height="{height}" font-family="sans-serif" font-size="14">
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="28" font-weight="bold">Requests per second</text>
"#
    );
    for (row, (name, placement, labels, values)) in pairs.into_iter().enumerate() {
        let top = (row + 1) * PAIR_HEIGHT;
        let _ = writeln!(image, r#"<text x="12" y="{}">{name} ({})</text>"#, top + 24, placement.name());

        for (which, colour) in COLOURS.iter().enumerate() {
            let (y, width) = (top + 20 * which, (values[which] / highest * LONGEST_BAR).round());
            let label = labels[which].replace('&', "&amp;").replace('<', "&lt;");
            let _ = writeln!(image, r#"<rect x="210" y="{y}" width="{width}" height="18" fill="{colour}"/>"#);
            let _ = writeln!(
                image,
                r#"<text x="{}" y="{}">{label} {}</text>"#,
                width + 216.0,
                y + 14,
                number(values[which])
            );
        }
    }
    image + "</svg>\n"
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

        results.labels[0] = "<a>".into();
        let image = svg(&[results]);
        assert!(
            [r#"width="40""#, r#"width="400""#, "&lt;a> 1,000"].iter().all(|part| image.contains(part)),
            "{image}"
        );
    }
}
