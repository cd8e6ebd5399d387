//! Reads a steps file, which says how to test one page of the manual.
//!
//! The steps of `docs/backup/undo.md` are in `tests/guides/docs/backup/undo.steps`. The file takes each of the page's
//! [blocks](super::page) in turn, so the test fails if a block has no step, or a step has no block. The commands stay in the
//! page: a step quotes only the start of its block.
//!
//! ```text
//! scenario a member is down
//! server m1
//!   etcd --data-dir m1.etcd
//! stop m1
//! fails: etcdctl doctor
//! output
//!   member-down: m1
//! ```
//!
//! | Step | Meaning |
//! |---|---|
//! | `scenario NAME` | Begins a scenario, with an empty directory and no servers |
//! | `run: START` | Runs the next block with bash, when all servers are ready |
//! | `fails: START` | The same, but the block must fail |
//! | `server: START`, `server NAME: START` | Starts the next block in the background, as in another terminal |
//! | `type: START` | Types the next block into the server that was started last |
//! | One of these without `: START` | Does the same with the indented lines below it, which the page does not show |
//! | `output` | The previous step must print each line of the next block. If that block has IDs or times, indent its stable parts below the step, and only those are checked |
//! | `expect` | The previous step must print each of the indented lines, which the page does not show |
//! | `stop NAME` | Sends SIGTERM to that server. `stop all` stops every server |
//! | `skip: START` | Does not run the next `bash` block. The indented line gives the reason |
//! | `untested REASON` | As the only line: runs nothing on this page |

use anyhow::{Context, Result, bail, ensure};

use super::page::{self, Block, Kind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Server { name: String, command: String },
    Type(String),
    Stop(String),
    Run { command: String, fails: bool },
    Output(Vec<String>),
}

impl Step {
    pub(super) fn command(&self) -> Option<&str> {
        match self {
            Self::Server { command, .. } | Self::Run { command, .. } | Self::Type(command) => Some(command),
            Self::Stop(_) | Self::Output(_) => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) name: String,
    pub(super) steps: Vec<Step>,
}

/// One line of a steps file, with the indented lines below it.
struct Entry<'a> {
    line: usize,
    verb: &'a str,
    argument: &'a str,
    /// How the page's block begins, if the entry quotes one.
    start: Option<&'a str>,
    body: Vec<&'a str>,
}

type Blocks = std::vec::IntoIter<Block>;

/// Returns the scenarios of a page, given its steps file if it has one.
pub(super) fn scenarios(page: &str, steps: Option<&str>) -> Result<Vec<Scenario>> {
    let Some(steps) = steps else {
        ensure!(!page::has_commands(page), "the page has commands, but no steps file");
        return Ok(Vec::new());
    };
    if steps.starts_with("untested ") {
        ensure!(steps.lines().count() == 1, "an untested page cannot have steps");
        return Ok(Vec::new());
    }

    let mut blocks = page::blocks(page)?.into_iter();
    let mut scenarios = Vec::new();
    for entry in entries(steps)? {
        if entry.verb == "scenario" {
            scenarios.push(Scenario { name: entry.argument.to_owned(), steps: Vec::new() });
            continue;
        }

        let position = || format!("line {} of the steps file", entry.line);
        if let Some(step) = entry.step(&mut blocks).with_context(position)? {
            scenarios.last_mut().context("no scenario has begun").with_context(position)?.steps.push(step);
        }
    }

    if let Some(block) = blocks.next() {
        bail!("the block in line {} of the page has no step", block.line);
    }
    Ok(scenarios)
}

/// Returns whether `output` contains `part`. The width of white space is ignored, because columns vary with their data.
pub(super) fn shows(output: &str, part: &str) -> bool {
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    squeezed(output).contains(&squeezed(part))
}

fn entries(steps: &str) -> Result<Vec<Entry<'_>>> {
    let mut entries: Vec<Entry> = Vec::new();
    for (line, text) in (1..).zip(steps.lines()).filter(|(_, text)| !text.trim().is_empty()) {
        if let Some(indented) = text.strip_prefix("  ") {
            entries.last_mut().context("the steps file begins with an indented line")?.body.push(indented);
        } else {
            let (head, start) =
                text.split_once(": ").map_or((text, None), |(head, start)| (head, Some(start)));
            let (verb, argument) = head.split_once(' ').unwrap_or((head, ""));
            entries.push(Entry { line, verb, argument, start, body: Vec::new() });
        }
    }
    Ok(entries)
}

impl Entry<'_> {
    /// Returns the entry's step, and takes its block from `blocks`. A skipped block has no step.
    fn step(&self, blocks: &mut Blocks) -> Result<Option<Step>> {
        let step = match self.verb {
            "run" => Step::Run { command: self.text(Kind::Command, blocks)?, fails: false },
            "fails" => Step::Run { command: self.text(Kind::Command, blocks)?, fails: true },
            "server" => {
                Step::Server { name: self.argument.to_owned(), command: self.text(Kind::Command, blocks)? }
            }
            "type" => Step::Type(self.text(Kind::Input, blocks)?),
            "output" => Step::Output(self.expected_parts(&self.take(Kind::Output, blocks)?)?),
            "expect" => Step::Output(self.hidden_text()?.lines().map(str::to_owned).collect()),
            "stop" => Step::Stop(self.argument.to_owned()),
            "skip" => {
                ensure!(!self.body.is_empty(), "a skipped block needs a reason");
                self.take(Kind::Example, blocks)?;
                return Ok(None);
            }
            verb => bail!("unknown step: {verb:?}"),
        };
        Ok(Some(step))
    }

    /// Returns the page's block if the entry quotes one, and otherwise the entry's own lines.
    fn text(&self, kind: Kind, blocks: &mut Blocks) -> Result<String> {
        if self.start.is_none() {
            return self.hidden_text();
        }
        ensure!(self.body.is_empty(), "a step that quotes a block cannot have lines of its own");
        self.take(kind, blocks)
    }

    fn hidden_text(&self) -> Result<String> {
        ensure!(!self.body.is_empty(), "the step has no indented lines");
        Ok(self.body.join("\n"))
    }

    /// Takes the page's next block, which must be the one that the entry names.
    fn take(&self, kind: Kind, blocks: &mut Blocks) -> Result<String> {
        let block = blocks.next().context("the page has no block left for this step")?;
        let fits = block.kind == kind && block.text.starts_with(self.start.unwrap_or_default());
        ensure!(fits, "the step does not fit the page's next block: {block:?}");
        Ok(block.text)
    }

    fn expected_parts(&self, shown: &str) -> Result<Vec<String>> {
        if self.body.is_empty() {
            return Ok(shown.lines().map(str::to_owned).collect());
        }

        for part in &self.body {
            ensure!(shows(shown, part), "{part:?} is expected, but the output block does not show it");
        }
        Ok(self.body.iter().copied().map(str::to_owned).collect())
    }
}

#[test]
fn a_block_cannot_lose_its_step_and_a_step_cannot_lose_its_block() {
    let one_command = "```sh\ntrue\n```";
    let cases = [
        (one_command, None, "no steps file"),
        (one_command, Some("scenario a"), "line 1 of the page has no step"),
        (one_command, Some("scenario a\nrun\n  true"), "line 1 of the page has no step"),
        (one_command, Some("scenario a\nrun: false"), "does not fit"),
        (one_command, Some("scenario a\nrun: true\nrun: true"), "no block left"),
        (one_command, Some("scenario a\nskip: true\n  it is slow"), "does not fit"),
        (one_command, Some("scenario a\nrun: true\n  false"), "lines of its own"),
        (one_command, Some("scenario a\nrun: true\nexpect"), "no indented lines"),
        (one_command, Some("scenario a\nrnu: true"), "unknown step"),
        (one_command, Some("run: true"), "no scenario"),
        (one_command, Some("untested it is slow\nrun: true"), "cannot have steps"),
        ("```text\ntrue\n```", Some("scenario a\nrun: true"), "no block left"),
        ("```sh server\ntrue\n```", Some(""), "unknown kind of block"),
        ("```bash\ntrue\n```", Some(""), "has no step"),
        ("```bash\ntrue\n```", Some("skip: true"), "needs a reason"),
        ("| Task | Command |\n| -- | -- |\n| List | `etcdctl lease list` |", Some(""), "line 3 of the page"),
        ("```output\na\n```", Some("scenario a\noutput\n  a\n  b"), "\"b\" is expected"),
    ];

    for (page, steps, expected) in cases {
        let error = format!("{:#}", scenarios(page, steps).expect_err(expected));
        assert!(error.contains(expected), "{page} with {steps:?}: {error}");
    }
}

#[test]
fn commands_come_from_the_page_and_only_stable_parts_are_expected() -> Result<()> {
    let page = "1. Ask:\n   ```sh\n   etcdctl doctor\n   date\n   ```\n\
                ```output\nm1   leads, 3 ms\nOK\n```\n```bash\nkubectl get pods\n```";
    let steps = "scenario a\nserver m1\n  etcd\nfails: etcdctl\noutput\n  m1 leads\n  OK\n\
                 skip: kubectl\n  it needs a cluster\nstop m1";

    let expected = [
        Step::Server { name: "m1".to_owned(), command: "etcd".to_owned() },
        Step::Run { command: "etcdctl doctor\ndate".to_owned(), fails: true },
        Step::Output(vec!["m1 leads".to_owned(), "OK".to_owned()]),
        Step::Stop("m1".to_owned()),
    ];
    assert_eq!(scenarios(page, Some(steps))?[0].steps, expected);
    Ok(())
}
