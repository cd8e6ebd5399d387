//! Makes the commands in advice begin as this process was invoked. The `etcdctl` in `PATH` may be etcd's own, or absent.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::OnceLock;

use cli::text::shell_word;

const TOOLS: [&str; 2] = ["etcdctl", "etcdutl"];
/// In a line of advice, a command is at the start, or follows one of these.
const BEFORE_COMMAND: [&str; 6] = ["`", "  ", ": ", "| ", "&& ", "$("];
/// A message of etcd, which must not change.
const BEFORE_UPSTREAM_COMMAND: &str = "Delete with `";

/// The words that run each of the [`TOOLS`].
static COMMANDS: OnceLock<[String; 2]> = OnceLock::new();

/// Records how the process was invoked. `own` is its usual name.
pub fn remember(own: &str) {
    let invoked = std::env::args_os().next().filter(|word| !word.is_empty()).unwrap_or(own.into());
    let invoked = Path::new(&invoked);
    let sudo = if needs_sudo(invoked, |name| std::env::var_os(name)) { "sudo " } else { "" };

    COMMANDS.get_or_init(|| {
        TOOLS.map(|tool| {
            let beside = invoked.with_file_name(tool);
            let path = if tool == own {
                invoked
            } else if beside.is_file() {
                &beside
            } else {
                Path::new(tool)
            };
            format!("{sudo}{}", shell_word(path.as_os_str().as_bytes()))
        })
    });
}

/// In a shell that sudo has started, another sudo would drop the user's `ETCDCTL_*` variables.
fn needs_sudo(invoked: &Path, variable: impl Fn(&str) -> Option<OsString>) -> bool {
    let name = invoked.file_name().unwrap_or_default().to_string_lossy();
    variable("SUDO_USER").is_some()
        && variable("SUDO_COMMAND").is_none_or(|command| command.to_string_lossy().contains(&*name))
}

/// Replaces the first word of each command in `advice`.
pub fn as_invoked(advice: &str) -> String {
    COMMANDS.get().map_or(advice.to_owned(), |commands| replace(advice, commands))
}

fn replace(advice: &str, commands: &[String; 2]) -> String {
    let mut replaced = String::new();
    let mut done = 0;
    for (start, _) in advice.match_indices("etcd") {
        let (before, rest) = advice.split_at(start);
        let is_command = before.is_empty()
            || before.ends_with('\n')
            || BEFORE_COMMAND.iter().any(|mark| before.ends_with(mark));

        let found = TOOLS.iter().zip(commands).find(|(tool, _)| rest.starts_with(&format!("{tool} ")));
        if let Some((tool, command)) = found
            && is_command
            && !before.ends_with(BEFORE_UPSTREAM_COMMAND)
        {
            replaced.extend([&advice[done..start], command.as_str()]);
            done = start + tool.len();
        }
    }
    replaced + &advice[done..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_are_replaced() {
        let commands = ["sudo ./etcdctl", "/opt/etcdutl"].map(str::to_owned);
        for (advice, expected) in [
            ("Run: etcdctl doctor", "Run: sudo ./etcdctl doctor"),
            ("see `etcdutl check`, or\netcdctl get a", "see `/opt/etcdutl check`, or\nsudo ./etcdctl get a"),
            ("  next:     df && etcdctl defrag", "  next:     df && sudo ./etcdctl defrag"),
        ] {
            assert_eq!(replace(advice, &commands), expected);
            assert_eq!(replace(expected, &commands), expected);
        }

        for text in
            ["the etcdctl commands", "file: etcdctl-undo-4.db", "Delete with `etcdctl del --prefix a` first"]
        {
            assert_eq!(replace(text, &commands), text);
        }
    }

    #[test]
    fn sudo_is_repeated_only_if_it_ran_this_command() {
        for (user, command, expected) in [
            (Some("me"), Some("/opt/retcd/etcdctl undo"), true),
            (Some("me"), None, true),
            (Some("me"), Some("/bin/bash"), false),
            (None, None, false),
        ] {
            let variable = |name: &str| if name == "SUDO_USER" { user } else { command }.map(OsString::from);
            assert_eq!(needs_sudo(Path::new("/opt/retcd/etcdctl"), variable), expected, "{command:?}");
        }
    }
}
