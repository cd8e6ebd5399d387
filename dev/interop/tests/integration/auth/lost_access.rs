//! Checks what an application sees through etcd's Go client when its watch loses access, directly and through
//! `grpc-proxy`. Upstream's `etcdctl watch -i` puts all its watches on one stream of that client.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use interop::cluster::{ctl, eventually};
use interop::front::Front;
use interop::member::Member;
use interop::programs::{Program, etcd_version, retcd_binary, subject, upstream_binary};

/// A member without authentication so far. alice and bob may read the keys `kept` and `lost`.
struct Site {
    member: Member,
    proxy: Option<Front>,
}

impl Site {
    fn start(has_proxy: bool) -> anyhow::Result<Self> {
        let member = Member::start(&subject(), &["--bcrypt-cost=4", "--unsafe-no-fsync"])?;
        let start_proxy =
            || Front::start(&Program::plain(retcd_binary("etcd")), "grpc-proxy", &[member.authority()], &[]);
        let site = Self { proxy: has_proxy.then(start_proxy).transpose()?, member };

        site.run("user add root:pw")?;
        site.run("user grant-role root root")?;
        for user in ["alice", "bob"] {
            site.run(&format!("user add {user}:pw"))?;
            site.run(&format!("role add {user}"))?;
            site.run(&format!("role grant-permission {user} read kept"))?;
            site.run(&format!("role grant-permission {user} read lost"))?;
            site.run(&format!("user grant-role {user} {user}"))?;
        }
        Ok(site)
    }

    fn run(&self, command: &str) -> anyhow::Result<()> {
        let args: Vec<&str> = ["--user=root:pw"].into_iter().chain(command.split(' ')).collect();
        ctl(&self.member).run(&args)?.success().map(drop)
    }

    /// Watches both keys from the first revision. An empty `user` sends no credentials.
    fn watch(&self, user: &str) -> anyhow::Result<Application> {
        let endpoint = self.proxy.as_ref().map_or_else(|| self.member.authority(), Front::authority);
        let output = self.member.dir().join(format!("watch-{user}.out"));
        let file = File::create(&output)?;

        let mut child = Command::new(upstream_binary(etcd_version(), "etcdctl"))
            .args(["--endpoints", &endpoint, "watch", "-i"])
            .args((!user.is_empty()).then(|| format!("--user={user}:pw")))
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()?;
        writeln!(child.stdin.as_mut().context("no stdin")?, "watch kept --rev 1\nwatch lost --rev 1")?;
        Ok(Application { child, output })
    }

    /// Writes both keys, and waits until all applications have received them.
    fn put_both(&self, value: &str, applications: &[&Application]) -> anyhow::Result<()> {
        for key in ["kept", "lost"] {
            let value = format!("{key}-{value}");
            self.run(&format!("put {key} {value}"))?;
            applications.iter().try_for_each(|application| application.await_text(&value))?;
        }
        Ok(())
    }
}

struct Application {
    child: Child,
    output: PathBuf,
}

impl Application {
    fn count(&self, text: &str) -> anyhow::Result<usize> {
        Ok(std::fs::read_to_string(&self.output)?.matches(text).count())
    }

    fn await_text(&self, text: &str) -> anyhow::Result<()> {
        eventually(text, || Ok(self.count(text)? > 0))
            .with_context(|| std::fs::read_to_string(&self.output).unwrap_or_default())
    }

    /// Waits until the client reports that a watch has ended for this reason.
    fn await_refusal(&self, reason: &str) -> anyhow::Result<()> {
        eventually(reason, || {
            let output = std::fs::read_to_string(&self.output)?;
            Ok(output.lines().any(|line| line.contains("watch was canceled") && line.contains(reason)))
        })
        .with_context(|| std::fs::read_to_string(&self.output).unwrap_or_default())
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn go_reports_a_revoked_permission_and_resumes_its_other_watches() -> anyhow::Result<()> {
    for has_proxy in [false, true] {
        let site = Site::start(has_proxy)?;
        site.run("auth enable")?;
        // bob is first, so that a proxy that shared watches among users would use his permission.
        let bob = site.watch("bob")?;
        site.put_both("first", &[&bob])?;
        let alice = site.watch("alice")?;
        site.put_both("second", &[&alice, &bob])?;

        site.run("role revoke-permission alice lost")?;
        site.run("put lost secret")?;
        site.run("put kept last")?;

        alice.await_refusal("etcdserver: permission denied")?;
        alice.await_text("last")?;
        ensure!((alice.count("secret")?, alice.count("kept-second")?) == (0, 1), "proxy: {has_proxy}");

        bob.await_text("secret")?;
        ensure!(bob.count("canceled")? == 0, "proxy: {has_proxy}");
    }
    Ok(())
}

#[test]
fn go_continues_across_auth_enable_only_with_credentials() -> anyhow::Result<()> {
    for has_proxy in [false, true] {
        let site = Site::start(has_proxy)?;
        let (alice, anonymous) = (site.watch("alice")?, site.watch("")?);
        site.put_both("open", &[&alice, &anonymous])?;

        site.run("auth enable")?;
        site.put_both("secret", &[&alice])?;
        ensure!((alice.count("-open")?, alice.count("canceled")?) == (2, 0), "proxy: {has_proxy}");

        anonymous.await_refusal("etcdserver: user name is empty")?;
        ensure!(anonymous.count("secret")? == 0, "proxy: {has_proxy}");
    }
    Ok(())
}
