//! The usage, help and version texts of the server.

use std::fmt::Write as _;

use types::CompatVersion;

use super::Config;
use super::gates::FeatureGates;
use super::table::{RETCD_ONLY_NOTE, SETTINGS, Section, Slot};

/// The short usage text. It is printed to stderr for `--help` and after every command-line error.
pub const USAGE_LINES: &str = "\
Usage:

  etcd [flags]
    Run a member.

  etcd --version
    Print the version and exit.

  etcd -h | --help
    Print this text and all flags, and exit.

  etcd --config-file PATH
    Run a member with the settings in a YAML or JSON file. All other flags and environment variables
    are then ignored. In the file, a duration without a unit (such as s or m) means nanoseconds.

  etcd gateway start [flags]
    Run a stateless TCP proxy that forwards each connection to one of the members.

  etcd grpc-proxy start [flags]
    Run a stateless gRPC proxy that caches reads and merges watches.

  etcd play [flags]
    Start a local practice cluster with a web page, in which you can stop members and cut links.

  etcd preflight [--pid PID] [flags]
    Check whether retcd can replace an etcd member, while that member keeps running.

Run \"etcd COMMAND --help\" for the flags of a command.

";

/// Returns the list of flags with their defaults and descriptions, which `--help` prints to stdout.
pub fn flags_text() -> String {
    let defaults = Config::default();
    let mut out = String::new();
    for section in Section::LISTED {
        let _ = writeln!(out, "\n{}:", section.title());
        for setting in SETTINGS.iter().filter(|setting| setting.section == section) {
            let _ = writeln!(
                out,
                "  --{} '{}'\n    {}",
                setting.name,
                setting.shown_default(&defaults),
                setting.help
            );
            if setting.is_retcd_only() {
                let _ = writeln!(out, "    {RETCD_ONLY_NOTE}");
            }
            if matches!(setting.slot, Slot::Gates(_)) {
                for line in FeatureGates::known() {
                    let _ = writeln!(out, "    {line}");
                }
            }
        }
    }
    out.push_str("\nThe unsafe flags can break the guarantees of the consensus protocol and lose data.\n");
    out
}

/// Returns the output of `--version`: etcd's four lines for the emulated release, followed by retcd's own version and
/// commit.
pub fn version_text(compat: CompatVersion) -> String {
    format!(
        "etcd Version: {}\nGit SHA: {}\nGo Version: {}\nGo OS/Arch: {}/{}\n{}\n",
        compat.server_version(),
        stamp::commit(),
        super::startup::RUNTIME_VERSION,
        super::startup::OS,
        super::startup::ARCH,
        stamp::built_from(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_flag_once() {
        let text = flags_text();
        for setting in SETTINGS {
            let listed = text.matches(&format!("  --{} '", setting.name)).count();
            let want = usize::from(!matches!(setting.section, Section::Hidden | Section::FileOnly));
            assert_eq!(listed, want, "{}", setting.name);
        }
        assert!(text.contains("  --data-dir '${name}.etcd'\n"));
        assert!(text.contains("    TxnModeWriteWithSharedBuffer=true|false (BETA - default=true)\n"));
    }

    #[test]
    fn the_usage_lists_every_command() {
        for command in crate::flags::COMMANDS {
            assert!(USAGE_LINES.contains(&format!("\n  etcd {command} ")), "{command}");
        }
    }

    #[test]
    fn version_has_five_lines() {
        let text = version_text(CompatVersion::V3_6);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 5);
        assert_eq!(lines[0], "etcd Version: 3.6.14");
        assert!(lines[3].starts_with(&format!("Go OS/Arch: {}/", crate::startup::OS)));
        assert!(lines[4].starts_with("Built from: retcd "));
    }

    /// Installers parse this output, and would find two versions if a second line resembled the first.
    #[test]
    fn scripts_find_one_version() {
        type Filter = (&'static str, fn(&str) -> bool);
        let filters: [Filter; 3] = [
            ("grep 'etcd Version'", |line| line.contains("etcd Version")),
            ("sed -n '/^etcd/p'", |line| line.starts_with("etcd")),
            ("grep -i version | grep -v Go", |line| {
                line.to_lowercase().contains("version") && !line.contains("Go")
            }),
        ];
        for compat in [CompatVersion::V3_5, CompatVersion::V3_6, CompatVersion::V3_7] {
            let text = version_text(compat);
            for (filter, takes) in filters {
                let found: Vec<_> = text.lines().filter(|line| takes(line)).collect();
                assert_eq!(found, [format!("etcd Version: {}", compat.server_version())], "{filter}");
            }
        }
    }
}
