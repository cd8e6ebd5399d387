//! Lays out a report as lines of text. The report's names are already escaped.
//!
//! In a narrow terminal, the least important columns are left out and long names are shortened in the middle.

use cli::text::size;
use top::{Column, Report, Row};

/// The columns that a narrow terminal leaves out, in this order. The sort column is always shown.
const DISPENSABLE: [Column; 12] = [
    Column::KeysVisited,
    Column::Watches,
    Column::HistoryBytes,
    Column::LiveKeys,
    Column::Events,
    Column::BytesIn,
    Column::Writes,
    Column::BytesOut,
    Column::LiveBytes,
    Column::Quota,
    Column::Errors,
    Column::Requests,
];
/// The width that names get before any dispensable column is shown, if they need it. They get at most two thirds of the
/// terminal in this way.
const NAME_WIDTH: usize = 42;
/// The width of the widest value, such as `1000 MB`.
const VALUE_WIDTH: usize = 7;

/// Returns the complete output of `top --once`, with at most `limit` rows.
pub fn printed(report: &Report, sort: Column, limit: usize, width: Option<usize>) -> Vec<String> {
    let shown = &report.rows[..report.rows.len().min(limit)];
    let layout = Layout::new(report, shown, sort, width);
    let mut lines = summary(report);
    lines.extend([String::new(), layout.heading(|_, title| title)]);
    lines.extend(shown.iter().chain([&report.total]).map(|row| layout.line(row)));
    if shown.len() < report.rows.len() {
        lines.push(format!(
            "Showing {} of {} rows. Pass --limit 0 to see all.",
            shown.len(),
            report.rows.len()
        ));
    }
    lines
}

/// Returns the lines that say what the report covers and what it lacks.
pub fn summary(report: &Report) -> Vec<String> {
    let (reporting, all) = (report.members.len(), report.members.len() + report.missing.len());
    let members = if all == 1 { "member" } else { "members" };
    let mut lines = vec![format!("Traffic: last {}s, {reporting} of {all} {members}", report.seconds)];
    if let Some(space) = &report.space {
        let [live, history] =
            [report.total.live_bytes, report.total.history_bytes].map(|bytes| size(bytes.unwrap_or(0)));
        let quota = if space.quota_bytes == 0 {
            "no quota".to_owned()
        } else {
            format!("quota {}", size(space.quota_bytes))
        };
        let age = space.age_ms / 1_000;
        lines.push(format!(
            "Space: {live} live, {history} history, {quota} (on {}, {age}s ago)",
            space.member
        ));
    }
    lines.extend(
        report.missing.iter().map(|missing| format!("Not included: {}: {}", missing.member, missing.reason)),
    );
    lines.extend(report.warnings.iter().cloned());
    lines
}

/// The columns that fit, and the width of the names.
pub struct Layout {
    title: String,
    name_width: usize,
    columns: Vec<Column>,
}

impl Layout {
    /// Fits `rows` into `width` terminal cells. Without a width, nothing is left out.
    pub fn new(report: &Report, rows: &[Row], sort: Column, width: Option<usize>) -> Self {
        let title = report.by.name().to_uppercase();
        let names = rows.iter().chain([&report.total]).map(|row| cells(&row.name));
        let longest = names.fold(title.len(), usize::max);
        let mut columns: Vec<_> =
            Column::ALL.into_iter().filter(|column| column.applies_to(report.by)).collect();
        let room = |columns: &[Column]| {
            let used: usize = columns.iter().map(|column| 1 + column_width(*column)).sum();
            width.map_or(usize::MAX, |width| width.saturating_sub(used))
        };
        let wanted = longest.min(NAME_WIDTH).min(width.map_or(usize::MAX, |width| width * 2 / 3));
        let is_blank = |column: &Column| rows.iter().all(|row| column.of(row).unwrap_or(0.0) == 0.0);
        for dispensable in
            [Column::Quota, Column::Errors, Column::Events].into_iter().filter(is_blank).chain(DISPENSABLE)
        {
            if dispensable != sort && room(&columns) < wanted {
                columns.retain(|column| *column != dispensable);
            }
        }
        Self { title, name_width: longest.min(room(&columns)).max(1), columns }
    }

    /// Returns the line of titles. `style` may add escape sequences to the padded title of a column.
    pub fn heading(&self, style: impl Fn(Column, String) -> String) -> String {
        let titles = self.columns.iter().map(|column| style(*column, padded(*column, title(*column))));
        fitted(&self.title, self.name_width) + &titles.collect::<String>()
    }

    pub fn line(&self, row: &Row) -> String {
        let values = self.columns.iter().map(|column| padded(*column, &value(*column, row)));
        fitted(&row.name, self.name_width) + &values.collect::<String>()
    }
}

fn title(column: Column) -> &'static str {
    match column {
        Column::Weight => "WEIGHT",
        Column::Requests => "REQ/s",
        Column::Writes => "WRITE/s",
        Column::BytesIn => "IN/s",
        Column::BytesOut => "OUT/s",
        Column::KeysVisited => "VISIT/s",
        Column::Watches => "WATCHES",
        Column::Events => "EVENT/s",
        Column::LiveKeys => "KEYS",
        Column::LiveBytes => "BYTES",
        Column::HistoryBytes => "HISTORY",
        Column::Errors => "ERR/s",
        Column::Quota => "QUOTA",
    }
}

fn is_size(column: Column) -> bool {
    matches!(column, Column::BytesIn | Column::BytesOut | Column::LiveBytes | Column::HistoryBytes)
}

fn column_width(column: Column) -> usize {
    if is_size(column) { VALUE_WIDTH } else { title(column).len().max("1000k".len()) }
}

fn padded(column: Column, text: &str) -> String {
    format!(" {text:>0$}", column_width(column))
}

fn value(column: Column, row: &Row) -> String {
    match column.of(row) {
        None => "-".to_owned(),
        Some(percent) if column == Column::Weight => format!("{percent:.1}%"),
        Some(percent) if column == Column::Quota => format!("{:.0}%", percent.floor().min(9_999.0)),
        Some(0.0) => "0".to_owned(),
        Some(bytes) if is_size(column) => size(bytes.ceil() as u64),
        Some(..0.1) => "<0.1".to_owned(),
        Some(count @ ..9.95) if count.fract() != 0.0 => format!("{count:.1}"),
        Some(count @ ..9_999.5) => format!("{count:.0}"),
        Some(count @ ..999_500.0) => format!("{:.0}k", count / 1e3),
        Some(count @ ..99_950_000.0) => format!("{:.1}M", count / 1e6),
        Some(count) => format!("{:.0}M", count / 1e6),
    }
}

/// Returns the number of terminal cells that a printable character takes. It knows the main blocks of combining marks,
/// East Asian characters and emoji. A wrong guess only shifts the columns of one row.
fn char_cells(character: char) -> usize {
    match u32::from(character) {
        0x300..=0x36f | 0xfe00..=0xfe0f => 0,
        0x1100..=0x115f | 0x2e80..=0xa4cf | 0xac00..=0xd7a3 | 0xf900..=0xfaff | 0xff01..=0xff60 => 2,
        0x1f300..=0x1faff | 0x20000..=0x3ffff => 2,
        _ => 1,
    }
}

/// Returns the width of a text in terminal cells.
pub fn cells(text: &str) -> usize {
    text.chars().map(char_cells).sum()
}

/// Returns the first characters that fit into `width` cells.
pub fn leading(characters: impl Iterator<Item = char>, width: usize) -> String {
    let mut used = 0;
    let fits = |character: &char| {
        used += char_cells(*character);
        used <= width
    };
    characters.take_while(fits).collect()
}

/// Pads a name to `width` cells, or shortens it. Its end is kept, because the last directories tell prefixes apart.
fn fitted(name: &str, width: usize) -> String {
    let mut text = name.to_owned();
    if cells(name) > width {
        text = leading(name.chars(), width / 4) + "…";
        text.extend(leading(name.chars().rev(), width.saturating_sub(cells(&text))).chars().rev());
    }
    let padding = " ".repeat(width.saturating_sub(cells(&text)));
    text + &padding
}

#[cfg(test)]
mod tests {
    use top::{Kind, Missing, Space};

    use super::*;

    fn report() -> Report {
        let row = Row {
            name: "/registry/wgpolicyk8s.io/clusterpolicyreports/".to_owned(),
            weight_percent: 100.0,
            requests_per_second: 12_345.0,
            writes_per_second: 0.4,
            bytes_in_per_second: 2_500_000.0,
            watches: 3,
            live_keys: Some(1_600_000),
            live_bytes: Some(999_999_999),
            ..Row::default()
        };
        Report {
            seconds: 5,
            members: vec!["a".to_owned()],
            missing: vec![Missing { member: "b".to_owned(), reason: "it has not started yet".to_owned() }],
            space: Some(Space { member: "a".to_owned(), revision: 9, age_ms: 2_100, quota_bytes: 2 << 30 }),
            total: Row { name: "(total)".to_owned(), kind: Kind::Total, ..row.clone() },
            rows: vec![row, Row { name: "/名前/".to_owned(), ..Row::default() }],
            ..Report::default()
        }
    }

    #[test]
    fn a_pipe_gets_every_column_and_whole_names() {
        let expected = [
            "Traffic: last 5s, 1 of 2 members",
            "Space: 1000 MB live, 0 B history, quota 2.1 GB (on a, 2s ago)",
            "Not included: b: it has not started yet",
            "",
            "PREFIX                                         WEIGHT REQ/s WRITE/s    IN/s   OUT/s VISIT/s WATCHES EVENT/s  KEYS   BYTES HISTORY ERR/s QUOTA",
            "/registry/wgpolicyk8s.io/clusterpolicyreports/ 100.0%   12k     0.4  2.5 MB       0       0       3       0  1.6M 1000 MB       -     0     -",
            "(total)                                        100.0%   12k     0.4  2.5 MB       0       0       3       0  1.6M 1000 MB       -     0     -",
            "Showing 1 of 2 rows. Pass --limit 0 to see all.",
        ];
        assert_eq!(printed(&report(), Column::Weight, 1, None), expected);
    }

    #[test]
    fn the_json_format_is_stable() {
        let report = Report { rows: Vec::new(), ..report() };
        let expected = concat!(
            r#"{"by":"prefix","seconds":5,"members":["a"],"#,
            r#""missing":[{"member":"b","reason":"it has not started yet"}],"warnings":[],"#,
            r#""space":{"member":"a","revision":9,"age_ms":2100,"quota_bytes":2147483648},"#,
            r#""total":{"name":"(total)","kind":"total","weight_percent":100.0,"load":0.0,"#,
            r#""requests_per_second":12345.0,"writes_per_second":0.4,"bytes_in_per_second":2500000.0,"#,
            r#""bytes_out_per_second":0.0,"keys_visited_per_second":0.0,"watches":3,"events_per_second":0.0,"#,
            r#""live_keys":1600000,"live_bytes":999999999,"history_bytes":null,"#,
            r#""errors_per_second":0.0,"quota_percent":null},"rows":[]}"#,
        );
        assert_eq!(serde_json::to_string(&report).unwrap(), expected);
    }

    #[test]
    fn the_table_fits_any_terminal_and_keeps_the_sort_column() {
        for width in 20..140 {
            let lines = printed(&report(), Column::Watches, 9, Some(width));
            assert!(lines[4].contains("WATCHES"), "{width}");
            assert!(lines[4..].iter().all(|line| cells(line) == cells(&lines[4])), "{lines:#?}");
            assert!(cells(&lines[4]) <= width, "{lines:#?}");
        }
        assert_eq!(fitted("/registry/example.com/widgets/", 16), "/reg…om/widgets/");
    }

    #[test]
    fn eighty_columns_show_the_writes_and_no_empty_events() {
        let heading = &printed(&report(), Column::Weight, 9, Some(80))[4];
        assert!(heading.contains("WRITE/s") && !heading.contains("EVENT/s"), "{heading}");
    }
}
