//! The tables of etcd 3.5, which have ASCII borders and wrap long cells.
//!
//! **Source**: `olekukonko/tablewriter` 0.0.5.

/// The width at which a cell wraps, unless it has a longer word.
const WRAP_WIDTH: usize = 30;

/// Formats a table with a centred heading and right-aligned cells. Each row must have as many cells as the heading.
pub fn ascii_table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let column_width = |column: usize| {
        rows.iter().map(|row| cell_width(&row[column])).fold(heading[column].len(), usize::max)
    };
    let widths: Vec<usize> = (0..heading.len()).map(column_width).collect();
    let dashes: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let border = format!("+{}+\n", dashes.join("+"));

    let mut out = border.clone();
    for (name, &width) in heading.iter().zip(&widths) {
        out.push_str(&format!("| {name:^width$} "));
    }
    out.push_str("|\n");
    out.push_str(&border);

    for row in rows {
        let cells: Vec<Vec<String>> = row.iter().map(|cell| wrap(cell)).collect();
        let height = cells.iter().map(Vec::len).max().unwrap_or(0);

        for line in 0..height {
            for (cell, &width) in cells.iter().zip(&widths) {
                let text = cell.get(line).map_or("", String::as_str);
                out.push_str(&format!("| {text:>width$} "));
            }
            out.push_str("|\n");
        }
    }

    out.push_str(&border);
    out
}

fn cell_width(text: &str) -> usize {
    let word_widths = text.split([' ', '\n']).map(|word| word.chars().count());
    word_widths.fold(text.chars().count().min(WRAP_WIDTH), usize::max)
}

/// The best way to wrap the words from some index onwards.
#[derive(Clone, Copy, Default)]
struct Layout {
    /// The sum of the squares of the unused widths, in all lines but the last.
    cost: usize,
    /// The index of the word that starts the second line.
    next: usize,
}

/// Breaks a cell into lines that are as even as possible.
fn wrap(text: &str) -> Vec<String> {
    let width = cell_width(text);
    let words: Vec<&str> = text.split([' ', '\n']).collect();

    let mut best = vec![Layout::default(); words.len()];
    for start in (0..words.len()).rev() {
        let candidates = (start + 1..=words.len()).map_while(|next| {
            let unused = width.checked_sub(words[start..next].join(" ").chars().count())?;
            let cost = best.get(next).map_or(0, |rest| unused * unused + rest.cost);
            Some(Layout { cost, next })
        });
        let cheapest = candidates.min_by_key(|layout| layout.cost);
        best[start] = cheapest.expect("a cell is as wide as its longest word");
    }

    let mut lines = Vec::new();
    let mut start = 0;
    while let Some(layout) = best.get(start) {
        lines.push(words[start..layout.next].join(" "));
        start = layout.next;
    }
    lines
}
