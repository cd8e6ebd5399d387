//! Output formats and tables, matching those of the upstream tools.
//!
//! No table library is used, because scripts parse these tables, so every space and border must be upstream's.

pub use gotext::json_string;

/// An output format. Each tool decides which formats a command supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    /// One `"Name" : value` line per field.
    Fields,
    /// One line of JSON per response.
    Json,
    /// The response in protobuf encoding.
    Protobuf,
    /// A table with borders.
    Table,
}

impl Format {
    /// Returns the format with this name, if there is one.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "simple" => Some(Self::Simple),
            "fields" => Some(Self::Fields),
            "json" => Some(Self::Json),
            "protobuf" => Some(Self::Protobuf),
            "table" => Some(Self::Table),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
        }
    }
}

/// Formats a table with borders, a centred heading and right-aligned cells. Each row must have as many cells as the
/// heading.
pub fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([heading[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    let border = |left: &str, middle: &str, right: &str| {
        let lines: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", lines.join(middle))
    };
    let mut out = border("┌", "┬", "┐");
    for (cell, &width) in heading.iter().zip(&widths) {
        out.push_str(&format!("│ {cell:^width$} "));
    }
    out.push_str("│\n");
    if !rows.is_empty() {
        out.push_str(&border("├", "┼", "┤"));
    }
    for row in rows {
        for (cell, &width) in row.iter().zip(&widths) {
            out.push_str(&format!("│ {cell:>width$} "));
        }
        out.push_str("│\n");
    }
    out + &border("└", "┴", "┘")
}

/// Formats a table like [`table`], but drops columns until it fits into `columns` characters, if possible. It first
/// drops the `often_empty` columns whose cells are all empty or `false`, and then the `least_important` ones in the
/// given order.
pub fn narrow_table(
    heading: &[&str],
    rows: &[Vec<String>],
    columns: usize,
    often_empty: &[&str],
    least_important: &[&str],
) -> String {
    let is_empty = |name: &&&str| {
        let index = heading.iter().position(|known| known == *name);
        index.is_some_and(|index| rows.iter().all(|row| ["", "false"].contains(&&row[index][..])))
    };
    let empty = often_empty.iter().filter(is_empty);
    let mut left_out = Vec::new();
    for next in empty.chain(least_important) {
        let drawn = table_without(heading, rows, &left_out);
        if drawn.lines().next().is_none_or(|line| line.chars().count() <= columns) {
            return drawn;
        }
        left_out.push(*next);
    }
    table_without(heading, rows, &left_out)
}

fn table_without(heading: &[&str], rows: &[Vec<String>], left_out: &[&str]) -> String {
    let indexes: Vec<_> = (0..heading.len()).filter(|index| !left_out.contains(&heading[*index])).collect();
    let kept = |row: &Vec<String>| indexes.iter().map(|index| row[*index].clone()).collect();
    let heading: Vec<_> = indexes.iter().map(|index| heading[*index]).collect();
    table(&heading, &rows.iter().map(kept).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_go_until_a_table_fits() {
        let rows = [vec!["m1".to_owned(), "false".to_owned(), "3.7.1".to_owned(), "7".to_owned()]];
        let heading = ["NAME", "IS LEARNER", "VERSION", "TERM"];
        let names = |columns| {
            let table = narrow_table(&heading, &rows, columns, &["IS LEARNER", "NAME"], &["TERM"]);
            table.lines().nth(1).unwrap().replace([' ', '│'], "")
        };
        assert_eq!(names(38), "NAMEISLEARNERVERSIONTERM");
        assert_eq!(names(37), "NAMEVERSIONTERM");
        assert_eq!(names(20), "NAMEVERSION");
        assert_eq!(names(1), "NAMEVERSION");
    }

    #[test]
    fn cells_stand_to_the_right() {
        let rows = [vec!["1".to_owned(), "long cell".to_owned()]];
        assert_eq!(
            table(&["ID", "NAME"], &rows),
            "┌────┬───────────┐\n│ ID │   NAME    │\n├────┼───────────┤\n│  1 │ long cell │\n└────┴───────────┘\n"
        );
    }
}
