//! Reads the steps that a page of the manual asks the test to run.
//!
//! A page is a list of scenarios, called *scenes*. Readers see neither the comments nor the words after a block's
//! language. Blocks and comments may be indented inside a list item.
//!
//! | In the page | Meaning |
//! |---|---|
//! | `<!-- tested commands: N -->` | The page is run, and has exactly N commands. The number keeps an edit from dropping a test unnoticed |
//! | `<!-- not tested: REASON -->` | The page is not run. A page with a scene or a `sh` block needs one of these two comments |
//! | `<!-- scene: NAME -->` | Starts a new scene. `NAME, continued` continues the current one |
//! | A `sh server` block, optionally with a name | Started in the background, as in another terminal |
//! | `<!-- stop: NAME -->` | Sends SIGTERM to that server. `all` stops every server |
//! | A `text typed` block | Typed into the server that was started last |
//! | A `sh` block | Run by bash when all servers are ready. A `sh fails` block must fail |
//! | An `output` block | The previous block must have printed each of its lines. After a server or typed text, the test waits for them |
//! | `<!-- expect: PART ;; PART -->` before an `output` block | The block has IDs or times. Only these parts are checked: the block must show each, and the previous block must have printed each |
//! | A table whose second column is headed `Command` | The commands in that column are run |
//! | A `bash` block, or a line indented by four spaces | Not run. Each command must match [`ELSEWHERE`] |
//! | `<!-- not run: REASON -->` before a `bash` block | The block need not match [`ELSEWHERE`] |
//! | Blocks between the lines `<!-- hidden` and `-->` | Run like any other, but not shown |
//! | A `yaml`, `json`, `ini`, `toml` or `text` block | Ignored |

use anyhow::{Context, bail, ensure};

/// Prefixes of the commands that this test does not run, each with the reason.
const ELSEWHERE: [(&str, &str); 8] = [
    ("aws ", "it needs an AWS account"),
    ("docker ", "it needs a Docker daemon and a registry"),
    ("helm ", "it needs Kubernetes and the files of a release"),
    ("curl -fLO \"$RELEASES/", "it needs the files of a release"),
    ("sha256sum --check ", "the same"),
    ("sudo ", "the package is installed by tools/check-package"),
    ("tools/test", "it runs this test"),
    ("cargo build", "the programs are built already"),
];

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
pub(super) struct Scene {
    pub(super) name: String,
    pub(super) steps: Vec<Step>,
}

/// Returns the scenes of a page, which has none if it is not tested.
pub(super) fn scenes(text: &str) -> anyhow::Result<Vec<Scene>> {
    let find = |kind: &str| text.lines().find_map(|line| comment(line, kind));

    let Some(declared) = find("tested commands") else {
        let has_commands = find("scene").is_some()
            || text.lines().any(|line| line.split_whitespace().next() == Some("```sh"));
        ensure!(
            !has_commands || find("not tested").is_some(),
            "the page has commands: add <!-- tested commands: N --> or <!-- not tested: REASON -->"
        );
        return Ok(Vec::new());
    };
    ensure!(find("not tested").is_none(), "the page is declared both as tested and as not tested");

    let scenes = parse(text)?;
    let found = scenes.iter().flat_map(|scene| &scene.steps).filter_map(Step::command).count();
    ensure!(declared == found.to_string(), "the page declares {declared} tested commands, but has {found}");
    Ok(scenes)
}

/// Returns whether `output` contains `part`. The width of white space is ignored, because columns vary with their data.
pub(super) fn shows(output: &str, part: &str) -> bool {
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    squeezed(output).contains(&squeezed(part))
}

/// Returns the text of a line of the form `<!-- KIND: TEXT -->`.
fn comment<'a>(line: &'a str, kind: &str) -> Option<&'a str> {
    line.trim().strip_prefix("<!-- ")?.strip_prefix(kind)?.strip_prefix(": ")?.strip_suffix(" -->")
}

fn parse(text: &str) -> anyhow::Result<Vec<Scene>> {
    let mut scenes = vec![Scene { name: "the beginning".to_owned(), steps: Vec::new() }];
    let mut lines = text.lines();
    let mut previous = "";
    let mut in_command_table = false;

    while let Some(indented) = lines.next() {
        let line = indented.trim_start();
        if line.is_empty() {
            in_command_table = false;
            continue;
        }
        in_command_table &= line.starts_with('|');
        ensure!(
            !previous.starts_with("<!-- expect")
                || (line == "```output" && comment(previous, "expect").is_some()),
            "this comment must take one line, before an output block: {previous}"
        );

        let steps = &mut scenes.last_mut().context("a scene")?.steps;
        if let Some(name) = comment(line, "scene") {
            if !name.ends_with(", continued") {
                scenes.push(Scene { name: name.to_owned(), steps: Vec::new() });
            }
        } else if let Some(name) = comment(line, "stop") {
            steps.push(Step::Stop(name.to_owned()));
        } else if let Some(info) = line.strip_prefix("```") {
            let indent = &indented[..indented.len() - line.len()];
            let body: Vec<_> = lines
                .by_ref()
                .map(|line| line.strip_prefix(indent).unwrap_or(line))
                .take_while(|line| *line != "```")
                .collect();
            steps.extend(block(info, body.join("\n"), previous)?);
        } else if let Some(command) = indented.strip_prefix("    ").filter(|rest| !rest.starts_with(' ')) {
            ensure_tested_elsewhere(command)?;
        } else if line.starts_with("| ") {
            let cells = line.replace("\\|", "\u{1}");
            let cell = cells.split('|').nth(2).unwrap_or_default().replace('\u{1}', "|");
            if in_command_table {
                steps.extend(commands_in_cell(&cell));
            }
            in_command_table |= cell.trim() == "Command";
        }
        previous = line;
    }

    scenes.retain(|scene| !scene.steps.is_empty());
    Ok(scenes)
}

/// Returns the step of a fenced block. `previous` is the line before its fence.
fn block(info: &str, body: String, previous: &str) -> anyhow::Result<Option<Step>> {
    let step = match info.split(' ').collect::<Vec<_>>()[..] {
        ["sh"] => Step::Run { command: body, fails: false },
        ["sh", "fails"] => Step::Run { command: body, fails: true },
        ["sh", "server"] => Step::Server { name: String::new(), command: body },
        ["sh", "server", name] => Step::Server { name: name.to_owned(), command: body },
        ["text", "typed"] => Step::Type(body),
        ["output"] => Step::Output(expected_parts(&body, comment(previous, "expect"))?),
        ["bash"] => {
            if comment(previous, "not run").is_none() {
                body.replace("\\\n", "").lines().try_for_each(ensure_tested_elsewhere)?;
            }
            return Ok(None);
        }
        ["yaml" | "json" | "ini" | "toml" | "text"] => return Ok(None),
        _ => bail!("unknown kind of block: {info:?}"),
    };
    Ok(Some(step))
}

fn expected_parts(shown: &str, stable_parts: Option<&str>) -> anyhow::Result<Vec<String>> {
    let Some(stable_parts) = stable_parts else { return Ok(shown.lines().map(str::to_owned).collect()) };

    let parts: Vec<_> = stable_parts.split(" ;; ").map(str::to_owned).collect();
    for part in &parts {
        ensure!(!part.trim().is_empty(), "an expected part is empty: {stable_parts:?}");
        ensure!(shows(shown, part), "{part:?} is expected, but the output block does not show it");
    }
    Ok(parts)
}

fn commands_in_cell(cell: &str) -> impl Iterator<Item = Step> {
    let spans = cell.split('`').skip(1).step_by(2);
    let commands = spans.filter(|span| ["etcd", "curl"].iter().any(|start| span.starts_with(start)));
    commands.map(|command| Step::Run { command: command.to_owned(), fails: false })
}

fn ensure_tested_elsewhere(command: &str) -> anyhow::Result<()> {
    let known = ELSEWHERE.iter().any(|(start, _)| command.starts_with(start));
    ensure!(known, "this command is not run, and the page gives no reason: {command}");
    Ok(())
}

#[test]
fn a_page_cannot_lose_its_tests_unnoticed() {
    let cases = [
        ("```sh\ntrue\n```", "add <!-- tested commands"),
        ("<!-- scene: a -->", "add <!-- tested commands"),
        ("<!-- tested commands: 1 -->\n```text\ntrue\n```", "declares 1 tested commands, but has 0"),
        ("<!-- tested commands: 0 -->\n<!-- not tested: no reason -->", "both"),
        ("<!-- tested commands: 0 -->\n```bash\ntrue\n```", "gives no reason: true"),
        ("<!-- tested commands: 0 -->\n<!-- expect: a -->\n```text\na\n```", "before an output block"),
        ("<!-- tested commands: 0 -->\n<!-- expect: a ;; b -->\n```output\na\n```", "\"b\" is expected"),
    ];
    for (page, expected) in cases {
        let error = scenes(page).expect_err(page).to_string();
        assert!(error.contains(expected), "{page}: {error}");
    }
}

#[test]
fn hidden_blocks_run_and_only_stable_parts_are_expected() -> anyhow::Result<()> {
    let page = "<!-- tested commands: 1 -->\n<!-- hidden\n```sh\ndate\n```\n-->\n\
                <!-- expect: m1 leads ;; OK -->\n```output\nm1   leads, 3 ms\nOK\n```\n\
                <!-- not run: it needs a cluster -->\n```bash\nkubectl get pods\n```";

    let expected = [
        Step::Run { command: "date".to_owned(), fails: false },
        Step::Output(vec!["m1 leads".to_owned(), "OK".to_owned()]),
    ];
    assert_eq!(scenes(page)?[0].steps, expected);
    Ok(())
}
