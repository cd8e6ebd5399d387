//! Finds the blocks of a page that a test must account for.
//!
//! | In the page | Kind |
//! |---|---|
//! | A `sh` block, or a command in a table column that is headed `Command` | [`Kind::Command`] |
//! | A `bash` block with a command that does not match [`TESTED_ELSEWHERE`] | [`Kind::Example`] |
//! | An `input` block | [`Kind::Input`] |
//! | An `output` block | [`Kind::Output`] |
//! | A `yaml`, `json`, `ini`, `toml` or `text` block | Ignored |

use anyhow::{Result, bail};

/// Prefixes of the commands that a `bash` block may hold without a `skip` step, each with the reason.
const TESTED_ELSEWHERE: [(&str, &str); 8] = [
    ("aws ", "it needs an AWS account"),
    ("docker ", "it needs a Docker daemon and a registry"),
    ("helm ", "it needs Kubernetes and the files of a release"),
    ("curl -fLO \"$RELEASES/", "it needs the files of a release"),
    ("sha256sum --check ", "the same"),
    ("sudo ", "the package is installed by tools/check-package"),
    ("tools/test", "it runs this test"),
    ("cargo build", "the programs are built already"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Commands that the test runs.
    Command,
    /// Commands that the test cannot run.
    Example,
    /// Text that the reader types into a server.
    Input,
    /// What the previous block prints.
    Output,
}

#[derive(Debug)]
pub(super) struct Block {
    pub(super) kind: Kind,
    /// Where the block begins in the page.
    pub(super) line: usize,
    pub(super) text: String,
}

/// Returns whether a page has a `sh` block, and therefore needs a steps file.
pub(super) fn has_commands(page: &str) -> bool {
    page.lines().any(|line| line.split_whitespace().next() == Some("```sh"))
}

/// Returns the blocks of a page in their order. They may be indented inside a list item.
pub(super) fn blocks(page: &str) -> Result<Vec<Block>> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(page.lines());
    let mut in_command_table = false;

    while let Some((line, indented)) = lines.next() {
        let content = indented.trim_start();
        in_command_table &= content.starts_with('|');

        if let Some(language) = content.strip_prefix("```") {
            let indent = &indented[..indented.len() - content.len()];
            let body = lines.by_ref().map(|(_, text)| text.strip_prefix(indent).unwrap_or(text));
            let text = Vec::from_iter(body.take_while(|text| *text != "```")).join("\n");
            blocks.extend(kind_of(language, &text)?.map(|kind| Block { kind, line, text }));
        } else if content.starts_with('|') {
            let cell = second_cell(content);
            if in_command_table {
                blocks.extend(commands_in(&cell).map(|text| Block { kind: Kind::Command, line, text }));
            }
            in_command_table |= cell.trim() == "Command";
        }
    }
    Ok(blocks)
}

fn kind_of(language: &str, text: &str) -> Result<Option<Kind>> {
    Ok(match language {
        "sh" => Some(Kind::Command),
        "bash" if text.replace("\\\n", "").lines().all(is_tested_elsewhere) => None,
        "bash" => Some(Kind::Example),
        "input" => Some(Kind::Input),
        "output" => Some(Kind::Output),
        "yaml" | "json" | "ini" | "toml" | "text" => None,
        _ => bail!("unknown kind of block: {language:?}"),
    })
}

fn is_tested_elsewhere(command: &str) -> bool {
    TESTED_ELSEWHERE.iter().any(|(start, _)| command.starts_with(start))
}

/// Returns the second cell of a table row, in which `\|` stands for a pipe.
fn second_cell(row: &str) -> String {
    let row = row.replace("\\|", "\u{1}");
    row.split('|').nth(2).unwrap_or_default().replace('\u{1}', "|")
}

fn commands_in(cell: &str) -> impl Iterator<Item = String> {
    let spans = cell.split('`').skip(1).step_by(2);
    spans.filter(|span| span.starts_with("etcd") || span.starts_with("curl")).map(str::to_owned)
}
