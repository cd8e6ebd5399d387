//! The `auth`, `user` and `role` commands.

use bytes::Bytes;
use client::proto::authpb::permission::Type as PermissionType;
use client::proto::authpb::{Permission, UserAddOptions};
use client::proto::etcdserverpb as pb;
use env::Random as _;
use env::real::OsRandom;
use gotext::{quote, shell_word};

use crate::advice;
use crate::failure::{ERROR, Failure};
use crate::print::{Answer, say};
use crate::recovery::ManageUsers as _;
use crate::session::{Session, ask};

/// Returns the arguments if there are exactly `count`, and otherwise fails with `text`.
fn exactly(session: &Session, count: usize, text: &str) -> Result<Vec<String>, Failure> {
    match session.invocation.args.len() == count {
        true => Ok((0..count).map(|at| session.invocation.arg_text(at)).collect()),
        false => Err(Failure::arguments(text)),
    }
}

pub async fn enable(session: &mut Session) -> Result<(), Failure> {
    exactly(session, 0, "auth enable command does not accept any arguments")?;
    let (settings, client) = session.open().await?;
    let client = settings.limited(&client);
    let root = || "root".to_owned();
    loop {
        match client.manage(pb::AuthEnableRequest {}).await {
            Ok(_) => break,
            Err(error) if error.is_server("root user does not have root role") => {
                client.manage(pb::AuthRoleAddRequest { name: root() }).await?;
                client.manage(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    say("Authentication Enabled");
    Ok(())
}

pub async fn disable(session: &mut Session) -> Result<(), Failure> {
    exactly(session, 0, "auth disable command does not accept any arguments")?;
    let (settings, client) = session.open().await?;
    settings.limited(&client).manage(pb::AuthDisableRequest {}).await?;
    say("Authentication Disabled");
    Ok(())
}

pub async fn status(session: &mut Session) -> Result<(), Failure> {
    exactly(session, 0, "auth status command does not accept any arguments")?;
    let (settings, client) = session.open().await?;
    let response = settings.limited(&client).manage(pb::AuthStatusRequest {}).await?;
    session.print(&settings, Answer::AuthStatus(&response))
}

pub async fn user_add(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "user add command requires user name as its argument")?;
    let no_password = session.flags().bool("no-password");
    let flag_password = session.flags().text("new-user-password");
    let (name, password) = match args[0].split_once(':') {
        _ if no_password => (args[0].clone(), String::new()),
        _ if !flag_password.is_empty() => (args[0].clone(), flag_password),
        Some(("", _)) => return Err(Failure::arguments("empty user name is not allowed")),
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (args[0].clone(), new_password(session, &args[0])?),
    };
    let (settings, client) = session.open().await?;

    // Anyone could log in with an empty password. The option `no_password` would rule out setting one later.
    let is_empty = password.is_empty() && !no_password;
    let password = if is_empty { unknown_password() } else { password };
    let options = Some(UserAddOptions { no_password });
    let request = pb::AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
    let response = settings.limited_if_asked(&client).manage(request).await?;

    if is_empty {
        advice::say(&format!(
            "warning: the password is empty, so {} cannot log in with a password. Set one with `etcdctl user passwd`",
            quote(&name)
        ));
    }
    session.print(&settings, Answer::UserAdd(&name, &response))
}

fn unknown_password() -> String {
    format!("{:016x}{:016x}", OsRandom.next_u64(), OsRandom.next_u64())
}

pub async fn user_passwd(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "user passwd command requires user name as its argument")?;
    let name = args[0].clone();
    let password = new_password(session, &name)?;
    let is_empty = password.is_empty();
    let (settings, client) = session.open().await?;
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let response = settings.limited_if_asked(&client).manage(request).await?;

    if is_empty {
        advice::say("warning: the new password is empty, so the user can no longer log in with a password");
    }
    session.print(&settings, Answer::UserPasswd(&response))
}

fn new_password(session: &Session, name: &str) -> Result<String, Failure> {
    if !session.flags().bool("interactive") {
        let line = cli::password::read_line(std::io::stdin().lock()).map_err(|error| {
            Failure::arguments(format!("cannot read the password: {}", types::os_reason(&error)))
        })?;
        return one_word(&line);
    }
    let asked = |prompt: &str| {
        ask(prompt).map_err(|error| Failure::arguments(format!("failed to ask password: {error}")))
    };
    let first = asked(&format!("Password of {name}: "))?;
    if first.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    match asked(&format!("Type password of {name} again for confirmation: "))? == first {
        true => Ok(first),
        false => Err(Failure::arguments("given passwords are different")),
    }
}

/// Rejects a password that contains whitespace. Upstream silently stores only the first word, so logging in with the
/// whole password fails.
fn one_word(line: &str) -> Result<String, Failure> {
    match line.trim() {
        word if word.contains(char::is_whitespace) => Err(Failure::arguments(
            "a password read from stdin cannot contain spaces: omit --interactive=false and type it at the prompt",
        )),
        word => Ok(word.to_owned()),
    }
}

pub async fn user_delete(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "user delete command requires user name as its argument")?;
    let (settings, client) = session.open().await?;
    let request = pb::AuthUserDeleteRequest { name: args[0].clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::UserDelete(&args[0], &response))
}

pub async fn user_get(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "user get command requires user name as its argument")?;
    let (settings, client) = session.open().await?;
    let client = settings.limited_if_asked(&client);
    let response = client.manage(pb::AuthUserGetRequest { name: args[0].clone() }).await?;
    if !session.flags().bool("detail") {
        return session.print(&settings, Answer::UserGet(&args[0], &response));
    }
    say(format!("User: {}", args[0]));
    for role in &response.roles {
        say("");
        let detail = client.manage(pb::AuthRoleGetRequest { role: role.clone() }).await?;
        session.print(&settings, Answer::RoleGet(role, &detail))?;
    }
    Ok(())
}

pub async fn user_list(session: &mut Session) -> Result<(), Failure> {
    exactly(session, 0, "user list command requires no arguments")?;
    let (settings, client) = session.open().await?;
    let response = settings.limited_if_asked(&client).manage(pb::AuthUserListRequest {}).await?;
    session.print(&settings, Answer::UserList(&response))
}

pub async fn user_grant_role(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 2, "user grant command requires user name and role name as its argument")?;
    let (settings, client) = session.open().await?;
    let request = pb::AuthUserGrantRoleRequest { user: args[0].clone(), role: args[1].clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::UserGrant(&args[0], &args[1], &response))
}

pub async fn user_revoke_role(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 2, "user revoke-role requires user name and role name as its argument")?;
    let (settings, client) = session.open().await?;
    let request = pb::AuthUserRevokeRoleRequest { name: args[0].clone(), role: args[1].clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::UserRevoke(&args[0], &args[1], &response))
}

pub async fn role_add(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "role add command requires role name as its argument")?;
    let (settings, client) = session.open().await?;
    let request = pb::AuthRoleAddRequest { name: args[0].clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::RoleAdd(&args[0], &response))
}

pub async fn role_delete(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "role delete command requires role name as its argument")?;
    let (settings, client) = session.open().await?;
    let request = pb::AuthRoleDeleteRequest { role: args[0].clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::RoleDelete(&args[0], &response))
}

pub async fn role_get(session: &mut Session) -> Result<(), Failure> {
    let args = exactly(session, 1, "role get command requires role name as its argument")?;
    let (settings, client) = session.open().await?;
    let request = pb::AuthRoleGetRequest { role: args[0].clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::RoleGet(&args[0], &response))
}

pub async fn role_list(session: &mut Session) -> Result<(), Failure> {
    exactly(session, 0, "role list command requires no arguments")?;
    let (settings, client) = session.open().await?;
    let response = settings.limited_if_asked(&client).manage(pb::AuthRoleListRequest {}).await?;
    session.print(&settings, Answer::RoleList(&response))
}

pub async fn role_grant_permission(session: &mut Session) -> Result<(), Failure> {
    if session.invocation.args.len() < 3 {
        return Err(Failure::arguments(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    }
    let (role, kind) = (session.invocation.arg_text(0), session.invocation.arg_text(1));
    let perm_type = match &kind.to_uppercase()[..] {
        "READ" => PermissionType::Read,
        "WRITE" => PermissionType::Write,
        "READWRITE" => PermissionType::Readwrite,
        _ => return Err(Failure::arguments(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = permission_range(session, &session.invocation.args[2..])?;
    let (settings, client) = session.open().await?;
    let client = settings.limited_if_asked(&client);
    let granted = Permission { perm_type: perm_type.into(), key, range_end };
    let request = pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(granted.clone()) };
    let response = client.manage(request).await?;

    match client.manage(pb::AuthRoleGetRequest { role: role.clone() }).await {
        Ok(held) if auth::exceeds_grant(&role, &held.perm, &granted) => {
            return Err(not_lowered(session));
        }
        Ok(_) => {}
        Err(error) => advice::say(&format!("cannot read the role to check the result: {error}")),
    }
    session.print(&settings, Answer::RoleGrant(&role, &response))
}

/// Returns the error for a grant that left an earlier permission for the same keys in effect.
fn not_lowered(session: &Session) -> Failure {
    let flag = ["prefix", "from-key"].into_iter().find(|name| session.flags().bool(name));
    let flag = flag.map(|name| format!(" --{name}")).unwrap_or_default();
    let role = shell_word(&session.invocation.args[0]);
    let keys: Vec<_> = session.invocation.args[2..].iter().map(shell_word).collect();

    let text = format!(
        "the permission was added, but the role also keeps its earlier permission for these keys. \
         Revoke both, and then repeat the grant: etcdctl role revoke-permission{flag} -- {role} {}",
        keys.join(" ")
    );
    Failure::new(ERROR, text)
}

pub async fn role_revoke_permission(session: &mut Session) -> Result<(), Failure> {
    if session.invocation.args.len() < 2 {
        return Err(Failure::arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    }
    let (role, shown_key) = (session.invocation.arg_text(0), session.invocation.args[1].clone());
    let (key, range_end) = permission_range(session, &session.invocation.args[1..])?;
    let (settings, client) = session.open().await?;
    let request =
        pb::AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end: range_end.clone() };
    let response = settings.limited_if_asked(&client).manage(request).await?;
    session.print(&settings, Answer::RoleRevoke(&role, &shown_key, &range_end, &response))
}

fn permission_range(session: &Session, args: &[Bytes]) -> Result<(Bytes, Bytes), Failure> {
    let (prefix, from_key) = (session.flags().bool("prefix"), session.flags().bool("from-key"));
    let key = args[0].clone();
    let open = Bytes::from_static(b"\0");
    let refuse = |text: &str| Err(Failure::arguments(text));
    match args.get(1) {
        _ if prefix && from_key && (key.is_empty() || args.len() == 1) => {
            refuse("--from-key and --prefix flags are mutually exclusive")
        }
        // An empty prefix matches every key. The server rejects an empty key, so send the smallest possible key
        // instead.
        _ if key.is_empty() && (prefix || from_key) => Ok((open.clone(), open)),
        _ if key.is_empty() => Ok((open, Bytes::new())),
        Some(_) if prefix => refuse("unexpected endkey argument with --prefix flag"),
        Some(_) if from_key => refuse("unexpected endkey argument with --from-key flag"),
        Some(end) => Ok((key, end.clone())),
        None if prefix => {
            let end = client::prefix_end(&key);
            Ok((key, end))
        }
        None if from_key => Ok((key, open)),
        None => Ok((key, Bytes::new())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_taken_whole_or_not_at_all() {
        assert_eq!(one_word("secret\n"), Ok("secret".to_owned()));
        assert_eq!(one_word(" secret \r\n"), Ok("secret".to_owned()));
        assert_eq!(one_word(""), Ok(String::new()));
        assert!(one_word("my secret\n").is_err() && one_word("a\tb").is_err());
    }
}
