//! The manual page and shell completions of `etcd`.

use std::fmt::Write as _;

use cli::CommandSpec;
use config::Config;
use config::gates::FeatureGates;
use config::table::{RETCD_ONLY_NOTE, SETTINGS, Section, Setting, Slot};
use etcd::proxies;

use crate::roff::Page;
use crate::tools;

pub fn page() -> String {
    let mut page = Page::new("etcd", "strongly consistent key-value store");
    page.section("SYNOPSIS");
    page.text("etcd [--flag value]...");
    page.text("etcd --config-file PATH");
    page.text("etcd gateway start | grpc-proxy start | play | preflight [--flag value]...");
    page.text("etcd --version | --help");
    page.section("DESCRIPTION");
    page.text(
        "Runs one member of a cluster. This is retcd, a drop-in replacement for etcd with the same API, flags, files, \
         metrics and logs. By default it listens on localhost only: on port 2379 for clients and on port 2380 for peers. \
         It runs until it receives SIGINT or SIGTERM. The subcommands described below do not start a member. They \
         have their own flags, and only preflight reads environment variables.",
    );
    page.section("OPTIONS");
    page.text("Flags may have one or two dashes. A value follows a space or an equals sign; a boolean flag takes a value only after an equals sign.");
    let defaults = Config::default();
    for section in Section::LISTED {
        page.subsection(section.title());
        for setting in listed(section) {
            page.item(&term(setting), setting.help);
            if setting.is_retcd_only() {
                page.and(RETCD_ONLY_NOTE);
            }
            let default = setting.shown_default(&defaults);
            if !default.is_empty() && !setting.is_bool() {
                page.and(&format!("Default: {default}"));
            } else if default == "true" {
                page.and("Default: true");
            }
            if matches!(setting.slot, Slot::Gates(_)) {
                FeatureGates::known().for_each(|line| page.and(&line));
            }
        }
    }
    page.subsection("General options");
    page.item(
        "--config-file PATH",
        "Read all settings from this YAML or JSON file. Other flags and environment variables are ignored.",
    );
    page.item("--version", "Print the version and exit.");
    page.item("-h, --help", "Print all flags and exit.");
    tools::commands(&mut page, &proxies::ROOT);
    tools::more_commands(&mut page, &play::ROOT);
    tools::more_commands(&mut page, &etcd::preflight::ROOT);
    page.section("ENVIRONMENT");
    page.text(
        "Each option has an environment variable: ETCD_ followed by its name in upper case with underscores, such as \
         ETCD_DATA_DIR. Giving both the option and its variable is an error. NOTIFY_SOCKET is the socket on which \
         systemd is notified that the member is ready. OTEL_ variables configure tracing unless a flag overrides them.",
    );
    page.section("CONFIGURATION FILE");
    page.text(
        "The file is YAML or JSON. Each key is the name of an option, except for those listed below, and takes the same \
         values. A duration without a unit means nanoseconds.",
    );
    for setting in SETTINGS.iter().filter(|setting| setting.section != Section::Hidden) {
        match setting.file_key {
            Some(key) if !setting.is_flag() => {
                page.item(key, &format!("{} There is no flag for this key.", setting.help))
            }
            Some(key) if key != setting.name => page.item(key, &format!("--{}", setting.name)),
            _ => {}
        }
    }
    page.section("FILES");
    page.item("${data-dir}/member/snap/db", "the database, which contains all keys and their history");
    page.item("${data-dir}/member/wal/", "the write-ahead log (WAL), unless --wal-dir is set");
    page.item("/etc/default/etcd", "environment variables for the systemd service of the Debian package");
    page.section("EXIT STATUS");
    for (status, meaning) in [
        ("0", "--version, --help, or the member was removed from its cluster"),
        (
            "1",
            "invalid settings, or an error that stopped the member; the last line of the server log gives the reason",
        ),
        ("2", "a command-line usage error"),
        (
            "signal",
            "after a graceful shutdown, the process is terminated by the SIGINT or SIGTERM that it received",
        ),
    ] {
        page.item(status, meaning);
    }
    page.section("SEE ALSO");
    page.text("etcdctl(1), etcdutl(1)");
    page.finish()
}

pub(crate) fn listed(section: Section) -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(move |setting| setting.section == section)
}

pub(crate) fn flags() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|setting| setting.is_flag())
}

/// Returns the flag with a placeholder for its value, such as `--data-dir PATH`.
pub(crate) fn term(setting: &Setting) -> String {
    let value = match &setting.slot {
        Slot::Bool(_) => return format!("--{}[=false]", setting.name),
        Slot::Text(_) if takes_files(setting) => "PATH",
        Slot::Choice(_, words) | Slot::Choices(_, words) if !words.is_empty() => {
            return format!("--{} {}", setting.name, words.join("|"));
        }
        Slot::Text(_) | Slot::Choice(..) | Slot::Choices(..) => "TEXT",
        Slot::Uint(_) | Slot::Uint64(_) | Slot::Uint32(_) | Slot::Int(_) | Slot::Int64(_) => "NUMBER",
        Slot::Duration(_) => "DURATION",
        Slot::Urls(_) => "URL,...",
        Slot::Origins(_) | Slot::Names(_) | Slot::SortedList(_) | Slot::List(_) => "TEXT,...",
        Slot::Gates(_) => "GATE=true|false,...",
        Slot::Compat(_) => "3.5|3.6|3.7",
    };
    format!("--{} {value}", setting.name)
}

fn takes_files(setting: &Setting) -> bool {
    ["-file", "-dir", "-cacert", "-cert", "-key"].iter().any(|end| setting.name.ends_with(end))
}

fn words(setting: &Setting) -> &'static [&'static str] {
    match setting.slot {
        Slot::Choice(_, words) | Slot::Choices(_, words) => words,
        Slot::Compat(_) => &["3.5", "3.6", "3.7"],
        _ => &[],
    }
}

/// Returns the completion script for `shell`, or `None` if the shell is not supported.
pub fn completion(shell: &str) -> Option<String> {
    match shell {
        "bash" => Some(bash()),
        "zsh" => Some(zsh()),
        "fish" => Some(fish()),
        _ => None,
    }
}

/// A subcommand that runs instead of a member.
struct Subcommand {
    name: &'static str,
    /// The name of the nested subcommand, such as `start` in `gateway start`, or empty if there is none.
    then: &'static str,
    flags: Vec<String>,
}

fn subcommands() -> impl Iterator<Item = Subcommand> {
    let added = play::ROOT.children.iter().chain(etcd::preflight::ROOT.children);
    proxies::ROOT.children.iter().map(subcommand).chain(added.map(subcommand))
}

/// Describes a subcommand. The list of flags includes the flags of its nested subcommands.
fn subcommand<R>(spec: &'static CommandSpec<R>) -> Subcommand {
    let flags = spec.flags.iter().chain(spec.children.iter().flat_map(|child| child.flags));
    Subcommand {
        name: spec.name,
        then: spec.children.first().map_or("", |child| child.name),
        flags: flags.map(|flag| format!("--{}", flag.name)).collect(),
    }
}

fn bash() -> String {
    let mut out = String::from(
        "# bash completion for etcd\n\n_etcd() {\n    local current=${COMP_WORDS[COMP_CWORD]} previous=${COMP_WORDS[COMP_CWORD-1]}\n    \
         [[ $COMP_CWORD -gt 1 ]] && case ${COMP_WORDS[1]} in\n",
    );
    for Subcommand { name, then, flags } in subcommands() {
        let _ = writeln!(
            out,
            "        {name})\n            COMPREPLY=($(compgen -W \"{then} {}\" -- \"$current\"))\n            return ;;",
            flags.join(" ")
        );
    }
    out.push_str("    esac\n    case $previous in\n");
    let files: Vec<_> =
        flags().filter(|flag| takes_files(flag)).map(|flag| format!("--{}", flag.name)).collect();
    let _ = writeln!(
        out,
        "        {})\n            COMPREPLY=($(compgen -f -- \"$current\"))\n            return ;;",
        files.join("|")
    );
    for flag in flags().filter(|flag| !words(flag).is_empty()) {
        let _ = writeln!(
            out,
            "        --{})\n            COMPREPLY=($(compgen -W \"{}\" -- \"$current\"))\n            return ;;",
            flag.name,
            words(flag).join(" ")
        );
    }
    let all: Vec<_> = flags().map(|flag| format!("--{}", flag.name)).collect();
    let _ = writeln!(
        out,
        "    esac\n    COMPREPLY=($(compgen -W \"{} --help gateway grpc-proxy play preflight\" -- \"$current\"))\n}}\n\ncomplete -F _etcd etcd",
        all.join(" ")
    );
    out
}

fn zsh() -> String {
    let mut out = String::from("#compdef etcd\n\n(( CURRENT > 2 )) && case $words[2] in\n");
    for Subcommand { name, then, flags } in subcommands() {
        let flags: Vec<_> = flags.iter().map(|flag| format!("'{flag}=[]:value:_files'")).collect();
        let then = if then.is_empty() { String::new() } else { format!("'2:command:({then})' ") };
        let _ =
            writeln!(out, "    {name}) _arguments '1:command:({name})' {then}{}; return ;;", flags.join(" "));
    }
    out.push_str("esac\n_arguments '1:command:(gateway grpc-proxy play preflight)' \\\n");
    for flag in flags() {
        let value = match words(flag) {
            _ if flag.is_bool() => String::new(),
            [] if takes_files(flag) => ":path:_files".to_owned(),
            [] => ":value: ".to_owned(),
            words => format!(":value:({})", words.join(" ")),
        };
        let equals = if flag.is_bool() { "" } else { "=" };
        // Remove the characters that have a special meaning for zsh's `_arguments` function, and escape single quotes.
        let help = first_sentence(flag).replace(['[', ']', ':'], " ").replace('\'', "'\\''");
        let _ = writeln!(out, "    '--{}{equals}[{help}]{value}' \\", flag.name);
    }
    out.push_str("    '--help[Print all flags and exit]'\n");
    out
}

fn fish() -> String {
    let mut out = String::from("# fish completion for etcd\n\ncomplete -c etcd -f\n");
    for flag in flags() {
        let value = match words(flag) {
            _ if flag.is_bool() => String::new(),
            [] if takes_files(flag) => " -r -F".to_owned(),
            [] => " -x".to_owned(),
            words => format!(" -x -a '{}'", words.join(" ")),
        };
        let help = first_sentence(flag).replace('\\', "\\\\").replace('\'', "\\'");
        let _ = writeln!(out, "complete -c etcd -l {}{value} -d '{help}'", flag.name);
    }
    for Subcommand { name, then, flags } in subcommands() {
        let _ = writeln!(out, "complete -c etcd -n __fish_use_subcommand -a {name}");
        if !then.is_empty() {
            let _ = writeln!(out, "complete -c etcd -n '__fish_seen_subcommand_from {name}' -a {then}");
        }
        for flag in flags {
            let flag = flag.trim_start_matches('-');
            let _ = writeln!(out, "complete -c etcd -n '__fish_seen_subcommand_from {name}' -r -F -l {flag}");
        }
    }
    out.push_str("complete -c etcd -s h -l help -d 'Print all flags and exit'\n");
    out
}

fn first_sentence(flag: &Setting) -> &str {
    let end = flag.help.find(['.', ';', ',']).unwrap_or(flag.help.len());
    flag.help[..end].trim()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roff::escape;

    #[test]
    fn every_flag_is_in_the_page_and_in_the_completions() {
        let (page, bash, zsh, fish) = (page(), bash(), zsh(), fish());
        for flag in flags() {
            let name = flag.name;
            let term = format!(".B {}", escape(&format!("--{name}")));
            let listed = page.lines().take_while(|line| *line != ".SH COMMANDS").filter(|line| {
                line.strip_prefix(&term).is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '[']))
            });
            assert_eq!(listed.count(), 1, "{name}");
            assert!(bash.contains(&format!("--{name} ")), "{name}");
            assert!(zsh.contains(&format!("'--{name}=[")) || zsh.contains(&format!("'--{name}[")), "{name}");
            assert!(fish.contains(&format!(" -l {name} ")), "{name}");
        }
        for setting in SETTINGS.iter().filter(|setting| !setting.is_flag()) {
            assert!(page.contains(&escape(setting.name)), "{}", setting.name);
        }
    }

    #[test]
    fn the_other_commands_are_there_with_every_flag() {
        let (page, bash, zsh, fish) = (page(), bash(), zsh(), fish());
        assert!(tools::tests::check(&page, "", &proxies::ROOT) > 40);
        assert!(tools::tests::check(&page, "", &play::ROOT) > 5);
        for Subcommand { name, flags, .. } in subcommands() {
            assert!(bash.contains(&format!("{name})\n")) && zsh.contains(&format!(" {name}) ")), "{name}");
            for flag in flags {
                assert!(bash.contains(&format!(" {flag}")) && zsh.contains(&format!("'{flag}=[")), "{flag}");
                assert!(fish.contains(&format!(" -l {}\n", flag.trim_start_matches('-'))), "{flag}");
            }
        }
    }

    /// Runs the script in bash, to check that it is valid and completes correctly.
    #[test]
    fn bash_reads_its_scripts_and_completes() {
        let script = bash()
            + "\nCOMP_WORDS=(etcd --initial-cluster-state e); COMP_CWORD=2; _etcd; echo \"${COMPREPLY[@]}\""
            + "\nCOMP_WORDS=(etcd --data-d); COMP_CWORD=1; _etcd; echo \"${COMPREPLY[@]}\""
            + "\nCOMP_WORDS=(etcd gateway start --retry); COMP_CWORD=3; _etcd; echo \"${COMPREPLY[@]}\"";
        let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "existing\n--data-dir\n--retry-delay\n",
            "{output:?}"
        );
    }
}
