//! `--cluster`, with which a command may send the user's password or token to every member, even without TLS.

use cli::text::shell_word;
use cli::{FlagSpec, Kind};
use etcdutl::offline::selection::repeat;

use crate::commands::Invocation;

pub const FLAG: FlagSpec = FlagSpec::new(
    "cluster",
    Kind::Bool,
    "also send the password or token to members that are not in --endpoints and do not use TLS",
);

const SECRET_FLAGS: [&str; 3] = ["user", "password", "auth-jwt-token"];

/// Returns the user's command with the flag, and without a password or token.
pub fn command(invocation: &Invocation) -> String {
    let Invocation { path, flags, args, .. } = invocation;
    let specs = path.iter().flat_map(|command| command.persistent).chain(invocation.command().flags);
    let names = specs.map(|spec| spec.name).filter(|name| *name != FLAG.name && !SECRET_FLAGS.contains(name));

    let mut command = Vec::from_iter(path.iter().map(|command| command.name)).join(" ");
    command += " --cluster";
    command += &repeat(flags, &Vec::from_iter(names));

    if flags.is_given("user") {
        let login = flags.text("user");
        let name =
            if flags.is_given("password") { &login } else { login.split(':').next().unwrap_or_default() };
        command += &format!(" --user={}", shell_word(name));
    }
    if flags.is_given("auth-jwt-token") {
        command += " --auth-jwt-token=TOKEN";
    }

    if args.iter().any(|word| word.starts_with(b"-")) {
        command += " --";
    }
    command.extend(args.iter().map(|word| format!(" {}", shell_word(word))));
    command
}
