//! Generates the Markdown pages in `docs/reference/`. A test checks that the committed pages are up to date.

use std::fmt::Write as _;

use cli::help::flag_rows;
use cli::{CommandSpec, FlagSpec, Kind};
use config::Config;
use config::gates::Gate;
use config::table::{SETTINGS, Section, Setting};
use etcd::proxies;
use telemetry::metrics::{self, Families};

use crate::upstream::{self, Origin, Upstream};
use crate::{File, server, tools};

const REGENERATE: &str = "cargo xtask generate";
/// A command that shares at least this many flags with an earlier one links to it, instead of describing them again.
const MIN_SHARED_FLAGS: usize = 4;
/// The commands whose long help a guide repeats, each with that guide's path under `docs/`.
const GUIDES: [(&str, &str); 15] = [
    ("etcdctl backup revert", "backup/undo.md#revert-a-prefix"),
    ("etcdctl backup undo", "backup/undo.md"),
    ("etcdctl console", "operate/console.md"),
    ("etcdctl member replace", "operate/membership.md#replace-a-failed-member"),
    ("etcdctl undo", "backup/undo.md"),
    ("etcdutl auth disable", "operate/authentication.md#alternative-disable-authentication-offline"),
    ("etcdutl auth reset-root", "operate/authentication.md#reset-a-lost-root-password"),
    ("etcdutl backup accept", "backup/timelines.md"),
    ("etcdutl backup history", "backup/undo.md"),
    ("etcdutl backup import", "backup/restore.md#restore-to-a-point-between-two-snapshots"),
    ("etcdutl backup restore", "backup/restore.md"),
    ("etcdutl cert create", "operate/tls.md"),
    ("etcdutl cert renew", "operate/tls.md#renew-a-certificate"),
    ("etcdutl cert revoke", "operate/tls.md#revoke-a-client"),
    ("etcdutl salvage", "recover/damaged-data.md#salvage-a-member"),
];

/// Returns the reference pages, with paths relative to the root of the repository.
pub fn pages() -> Vec<File> {
    vec![
        File::new("docs/reference/etcd-flags.md", server_page()),
        File::new("docs/reference/etcdctl.md", etcdctl_page()),
        File::new("docs/reference/etcdutl.md", etcdutl_page()),
        File::new("docs/reference/metrics.md", metrics_page()),
    ]
}

fn server_page() -> String {
    let mut page = Markdown::new("etcd flags");
    page.paragraph(
        "This page lists the settings of the `etcd` server. You can give each one as a flag, as an environment variable, or as\n\
         a key in the YAML or JSON file that `--config-file` names.\n\n\
         - The variable is `ETCD_` followed by the flag's name in upper case with underscores, such as `ETCD_DATA_DIR`.\n\
         - The file key is the flag's name, such as `data-dir`, unless the description says otherwise.\n\
         - If a configuration file is given, all other flags and environment variables are ignored.\n\
         - Giving both a flag and its environment variable is an error. An empty variable is treated as unset.\n\
         - A boolean flag takes its value only after an equals sign, as in `--pre-vote=false`.\n\
         - A duration has a unit, as in `500ms`, `10s` or `1h30m`. In the file, a number without a unit means nanoseconds.\n\
         - A dot in a file key means nesting: `socket-options.reuse-port` is the key `reuse-port` under `socket-options`.\n\
         - Flags that etcd has renamed, such as `--experimental-*`, are mapped to their replacements with a warning.",
    );

    page.heading(2, "Flags that retcd adds");
    page.paragraph(
        "Upstream etcd does not have these flags, so remove them before you switch a member back to etcd. They are marked\n\
         **(retcd)** in the sections below.",
    );
    let defaults = Config::default();
    let extensions = server::flags()
        .filter(|setting| setting.is_retcd_only())
        .map(|setting| [code(&format!("--{}", setting.name)), code(&setting.variable())]);
    page.table(["Flag", "Environment variable"], extensions);

    for section in Section::LISTED {
        page.heading(2, section.title());
        settings_table(&mut page, server::listed(section));
    }
    page.heading(2, "General");
    settings_table(&mut page, server::listed(Section::Hidden));

    page.heading(2, "Feature gates");
    page.paragraph("Set these with `--feature-gates`. `AllAlpha` and `AllBeta` set every gate of that stage that is not set explicitly.");
    let gates = Gate::ALL
        .map(|gate| [code(gate.name()), gate.stage().to_string(), code(&gate.default_value().to_string())]);
    page.table(["Gate", "Stage", "Default"], gates);

    page.heading(2, "Keys that exist only in the configuration file");
    let keys = SETTINGS.iter().filter(|setting| !setting.is_flag());
    let keys = keys.map(|key| [code(key.name), default(&key.shown_default(&defaults)), escape(key.help)]);
    page.table(["File key", "Default", "Description"], keys);

    page.heading(2, "Subcommands");
    page.paragraph(
        "With a subcommand, `etcd` runs that command and does not start its usual server. Only `preflight` \
         reads environment variables or a configuration file.",
    );
    for command in commands(&proxies::ROOT, &|_, _| Origin::Etcd) {
        command.write(&mut page, &[]);
    }
    for command in [&play::ROOT, &etcd::preflight::ROOT]
        .into_iter()
        .flat_map(|root| commands(root, &|_, _| Origin::Retcd))
    {
        command.write(&mut page, &[]);
    }
    page.0
}

fn settings_table(page: &mut Markdown, settings: impl Iterator<Item = &'static Setting>) {
    let defaults = Config::default();
    let row = |setting: &Setting| {
        let origin = if setting.is_retcd_only() { Origin::Retcd } else { Origin::Etcd };
        let help = escape(&setting.help.replace(" The gates are:", " See [Feature gates](#feature-gates)."));
        let exception = match setting.file_key {
            Some(key) if key == setting.name => String::new(),
            Some(key) => format!(" File key: `{key}`."),
            // The server ignores `ETCD_VERSION`, because container images set it for other purposes.
            None if setting.name == "version" => " It has no variable and no file key.".to_owned(),
            None => " It has no file key.".to_owned(),
        };

        [
            code(&server::term(setting).replace("[=false]", "")) + mark(origin),
            default(&setting.shown_default(&defaults)),
            format!("{help}{exception}"),
        ]
    };
    page.table(["Flag", "Default", "Description"], settings.map(row));
}

fn etcdctl_page() -> String {
    let introduction = "`etcdctl` is the command-line client. It works with both retcd and etcd members, except that `top`, the \
                        enforcement of\n`quota` rules and the `backup` subcommands need retcd members. `backup undo` works \
                        with etcd too.";
    let global_flags = "Each global flag also has an environment variable: `ETCDCTL_` followed by the flag's name in upper case \
                        with underscores,\nsuch as `ETCDCTL_ENDPOINTS`. If both are given, the flag is used and a warning is logged.";
    tool_page(&etcdctl::ROOT, &upstream::ETCDCTL, introduction, global_flags)
}

fn etcdutl_page() -> String {
    let introduction = "`etcdutl` works on snapshot files, backup archives and the data directories of stopped members. It never \
                        connects to a member.";
    tool_page(&etcdutl::ROOT, &upstream::ETCDUTL, introduction, "Every command accepts these flags.")
}

fn tool_page<R>(
    root: &'static CommandSpec<R>,
    upstream: &Upstream,
    introduction: &str,
    global_flags: &str,
) -> String {
    let mut page = Markdown::new(&format!("{} commands", root.name));
    page.paragraph(introduction);
    page.paragraph(
        "Commands and flags marked **(retcd)** do not exist in upstream etcd. Those marked **(etcd 3.5)** were removed in etcd\n\
         3.6, and retcd keeps them for existing scripts. The flags of a marked command are not marked again.",
    );
    page.paragraph("A boolean flag is off unless a default is given.");

    page.heading(2, "Global flags");
    page.paragraph(global_flags);
    let marked = |flag: &'static FlagSpec| (flag, upstream.origin("", Some(flag.name)));
    flags_table(&mut page, root.persistent.iter().map(marked).collect(), Origin::Etcd);

    page.heading(2, "Commands");
    let commands = commands(root, &|command, flag| upstream.origin(command, flag));
    for (index, command) in commands.iter().enumerate() {
        command.write(&mut page, &commands[..index]);
    }
    page.0
}

/// A function that returns the origin of a command or of one of its flags. Its arguments are the command's name without
/// the tool's name, and optionally the flag's name.
type OriginOf<'a> = &'a dyn Fn(&str, Option<&str>) -> Origin;

/// A command that can be run, as opposed to a group of commands.
struct Command {
    /// The full name, such as `etcdctl member add`.
    name: String,
    origin: Origin,
    arguments: &'static str,
    short: &'static str,
    long: &'static str,
    /// The flags, including those inherited from a group but not the global ones.
    flags: Vec<(&'static FlagSpec, Origin)>,
}

/// Returns all commands under `root`, in alphabetical order.
fn commands<R>(root: &'static CommandSpec<R>, origin: OriginOf<'_>) -> Vec<Command> {
    let mut found = Vec::new();
    collect(&[root], origin, &mut found);
    found
}

fn collect<R>(path: &[&'static CommandSpec<R>], origin: OriginOf<'_>, found: &mut Vec<Command>) {
    let Some(&spec) = path.last() else { return };
    if spec.run.is_some() {
        let words: Vec<_> = path.iter().map(|command| command.name).collect();
        let without_tool = words[1..].join(" ");
        let flags = path[1..].iter().flat_map(|command| command.persistent).chain(spec.flags);
        found.push(Command {
            name: words.join(" "),
            origin: origin(&without_tool, None),
            arguments: spec.arguments,
            short: spec.short,
            long: spec.long,
            flags: flags.map(|flag| (flag, origin(&without_tool, Some(flag.name)))).collect(),
        });
    }
    for child in tools::sorted(spec) {
        collect(&[path, &[child]].concat(), origin, found);
    }
}

impl Command {
    /// Returns the sorted names of the flags that `other` has too, with the same type, default and description.
    fn shared_flags(&self, other: &Self) -> Vec<&'static str> {
        let definition = |flag: &'static FlagSpec| (flag.name, flag.kind, flag.default, flag.usage);
        let mut names = Vec::new();
        for &(flag, _) in &self.flags {
            if other.flags.iter().any(|&(candidate, _)| definition(candidate) == definition(flag)) {
                names.push(flag.name);
            }
        }

        names.sort_unstable();
        names
    }

    /// Adds the command's section. It may link to one of the `earlier` commands of the page.
    fn write(&self, page: &mut Markdown, earlier: &[Self]) {
        page.heading(3, &self.name);
        if !self.arguments.is_empty() || self.origin != Origin::Etcd {
            page.paragraph(&format!("`{}{}`{}", self.name, self.arguments, mark(self.origin)));
        }

        let short = escape(self.short);
        match GUIDES.iter().find(|(name, _)| *name == self.name) {
            Some((_, guide)) => page.paragraph(&format!("{short}. Read [its guide](../{guide}) first.")),
            None if self.long.is_empty() => page.paragraph(&short),
            None => page.help_text(self.long),
        }

        if self.name == "etcdctl snapshot restore" {
            page.paragraph("It takes [the same flags](etcdutl.md#etcdutl-snapshot-restore).");
            return;
        }

        let mut flags = self.flags.clone();
        if let Some(other) = earlier.iter().find(|other| self.shared_flags(other).len() >= MIN_SHARED_FLAGS) {
            let shared = self.shared_flags(other);
            flags.retain(|(flag, _)| !shared.contains(&flag.name));

            let link = format!("[`{}`](#{})", other.name, other.name.replace(' ', "-"));
            page.paragraph(&format!("It shares these flags with {link}: `--{}`.", shared.join("`, `--")));
        }
        flags_table(page, flags, self.origin);
    }
}

/// Adds a table of flags. A flag gets a mark such as **(retcd)** if its origin (upstream etcd, etcd 3.5 or retcd)
/// differs from the origin of its command.
fn flags_table(page: &mut Markdown, mut flags: Vec<(&'static FlagSpec, Origin)>, command_origin: Origin) {
    if flags.is_empty() {
        return;
    }
    flags.sort_by_key(|(flag, _)| flag.name);
    let row = |(flag, origin): (&'static FlagSpec, Origin)| {
        let (synopsis, _) = flag_rows([flag]).remove(0);
        let suffix = if origin == command_origin { "" } else { mark(origin) };
        let usage = escape(flag.usage);
        // As in `--help`, a zero value is not shown. If it has a special meaning, the description says so.
        let description = match (flag.kind, flag.default) {
            (Kind::Int | Kind::Uint | Kind::Uint32, "0")
            | (Kind::Duration, "0s")
            | (Kind::Bool, "false")
            | (_, "") => usage,
            (_, value) => format!("{usage} (default: `{value}`)"),
        };
        [code(synopsis.trim()) + suffix, description]
    };
    page.table(["Flag", "Description"], flags.into_iter().map(row));
}

fn metrics_page() -> String {
    let mut page = Markdown::new("retcd metrics");
    page.paragraph(
        "A member exports these metrics at `/metrics`, in addition to etcd's own (`etcd_*`, `grpc_*` and `process_*`). Metrics\n\
         with labels appear once they have a value, and the `retcd_backup_*` metrics only on a member with `--backup-url`. See\n\
         [Monitoring](../operate/monitoring.md) for alerts and dashboards.",
    );
    let mut own: Vec<_> =
        Families::DESCRIPTIONS.iter().filter(|metric| metric.name.starts_with("retcd_")).collect();
    own.sort_by_key(|metric| metric.name);
    let row = |metric: &metrics::Description| {
        let kind = match metric.kind {
            metrics::Kind::Counter => "counter",
            metrics::Kind::Gauge => "gauge",
            metrics::Kind::Histogram => "histogram",
        };
        let labels: Vec<_> = metric.labels.iter().map(|label| code(label)).collect();
        [code(metric.name), kind.to_owned(), labels.join(", "), escape(metric.help)]
    };
    page.table(["Metric", "Type", "Labels", "Description"], own.into_iter().map(row));
    page.0
}

/// A Markdown page under construction.
struct Markdown(String);

impl Markdown {
    fn new(title: &str) -> Self {
        Self(format!(
            "# {title}\n\n<!-- Generated by dev/manual. Do not edit; run `{REGENERATE}` instead. -->\n"
        ))
    }

    fn heading(&mut self, level: usize, title: &str) {
        self.paragraph(&format!("{} {title}", "#".repeat(level)));
    }

    fn paragraph(&mut self, markdown: &str) {
        let _ = write!(self.0, "\n{markdown}\n");
    }

    /// Adds the long help of a command. A paragraph with indented lines becomes a code block.
    fn help_text(&mut self, help: &str) {
        for paragraph in help.trim_end().split("\n\n") {
            match paragraph.lines().any(|line| line.starts_with("  ")) {
                true => self.paragraph(&format!("```text\n{paragraph}\n```")),
                false => self.paragraph(&escape(paragraph)),
            }
        }
    }

    fn table<const COLUMNS: usize>(
        &mut self,
        heading: [&str; COLUMNS],
        rows: impl IntoIterator<Item = [String; COLUMNS]>,
    ) {
        let _ = write!(self.0, "\n| {} |\n|{}\n", heading.join(" | "), "---|".repeat(COLUMNS));
        for row in rows {
            let _ = writeln!(self.0, "| {} |", row.map(|cell| cell.replace('|', "\\|")).join(" | "));
        }
    }
}

fn mark(origin: Origin) -> &'static str {
    match origin {
        Origin::Etcd => "",
        Origin::Etcd3_5 => " **(etcd 3.5)**",
        Origin::Retcd => " **(retcd)**",
    }
}

fn code(content: &str) -> String {
    format!("`{content}`")
}

fn default(value: &str) -> String {
    if value.is_empty() { "empty".to_owned() } else { code(value) }
}

/// Escapes the characters of a help text that Markdown would interpret. Code spans in backticks are left unchanged.
fn escape(help: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in help.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '*' | '<' | '$' | '~' | '\\') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_committed_pages_are_up_to_date() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for page in pages() {
            let path = root.join(&page.path);
            if std::env::var_os("RETCD_GENERATE").is_some() {
                std::fs::write(&path, &page.text).unwrap();
            }
            let committed = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(committed == page.text, "{} is out of date. Regenerate it with: {REGENERATE}", page.path);
        }
    }

    #[test]
    fn every_server_setting_is_listed_and_extensions_also_at_the_top() {
        let page = server_page();
        let (top, rest) = page.split_once("\n## Member\n").unwrap();
        for setting in SETTINGS {
            let name =
                if setting.is_flag() { format!("--{}", setting.name) } else { setting.name.to_owned() };
            let is_row = |line: &&str| {
                let rest = line.strip_prefix("| `").and_then(|rest| rest.strip_prefix(&name));
                rest.is_some_and(|rest| rest.starts_with([' ', '`']))
            };
            let row = rest.lines().find(is_row).unwrap_or_else(|| panic!("{name} is missing"));
            assert_eq!(row.contains("(retcd)"), setting.is_retcd_only(), "{row}");
            assert_eq!(top.lines().any(|line| is_row(&line)), setting.is_retcd_only(), "{name}");
        }
    }

    #[test]
    fn every_flag_is_named_in_the_section_of_its_command() {
        let page = etcdutl_page();
        for command in commands(&etcdutl::ROOT, &|_, _| Origin::Etcd) {
            let heading = format!("{}\n", command.name);
            let section = page.split("\n### ").find(|section| section.starts_with(&heading)).unwrap();
            for (flag, _) in command.flags {
                assert!(section.contains(&format!("--{}", flag.name)), "{}: {section}", flag.name);
            }
        }
    }

    #[test]
    fn metrics_without_series_are_listed_with_their_labels() {
        assert!(metrics_page().contains("| `retcd_backup_errors_total` | counter | `operation` |"));
    }

    #[test]
    fn markdown_is_escaped_outside_code_spans() {
        assert_eq!(escape("0 3 * * <URL> `a*b` $TMPDIR"), "0 3 \\* \\* \\<URL> `a*b` \\$TMPDIR");
    }
}
