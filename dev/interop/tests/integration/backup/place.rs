//! The storage for test archives: a directory, or a local object storage server. `RETCD_BACKUP_STORE` selects the
//! server for all tests except those that modify objects directly.

use std::path::Path;

use anyhow::{Context, ensure};
use interop::cluster::eventually;
use interop::member::Member;
use interop::programs::retcd_binary;
use interop::utl::{Ran, Utl};
use tempfile::TempDir;

use crate::backup::servers::{Kind, Server};

/// An archive and the settings that are needed to access it.
pub struct Place {
    dir: TempDir,
    /// The value for `--backup-url`.
    pub url: String,
    server: Option<Server>,
}

impl Place {
    /// Uses the server that `RETCD_BACKUP_STORE` selects, or else a directory.
    pub fn new() -> anyhow::Result<Self> {
        Kind::chosen()?.map_or_else(Self::directory, Self::on)
    }

    /// Uses a directory that does not exist yet.
    pub fn directory() -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("retcd-archive-").tempdir()?;
        let url = format!("file://{}/archive", dir.path().display());
        Ok(Self { dir, url, server: None })
    }

    /// Starts a dedicated server: the one that `RETCD_BACKUP_STORE` selects, or else an S3 server.
    pub fn server() -> anyhow::Result<Self> {
        Self::on(Kind::chosen()?.unwrap_or(Kind::Minio))
    }

    fn on(kind: Kind) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("retcd-archive-").tempdir()?;
        let server = Server::start(kind, dir.path())?;
        Ok(Self { dir, url: server.archive(), server: Some(server) })
    }

    /// Returns the temporary directory that holds all files of this archive.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the storage server, unless the archive is a directory.
    pub fn server_mut(&mut self) -> Option<&mut Server> {
        self.server.as_mut()
    }

    /// Returns the environment variables with the credentials.
    pub fn variables(&self) -> &'static [(&'static str, &'static str)] {
        self.server.as_ref().map_or(&[], |server| server.kind.variables())
    }

    /// Gives the member the archive URL and the credentials.
    pub fn prepare(&self, member: &mut Member) {
        member.set_variables(self.variables());
    }

    /// Runs `etcdutl backup`.
    pub fn run(&self, args: &[&str]) -> anyhow::Result<Ran> {
        let words = [&["backup"], args].concat();
        Utl { program: retcd_binary("etcdutl") }.run_with(Path::new("/"), &words, self.variables())
    }

    /// Runs a command on this archive with the words of `line`. Checks its exit code, and returns all that it printed.
    pub fn expect(&self, code: i32, line: &str) -> anyhow::Result<String> {
        let mut words = Vec::from_iter(line.split(' '));
        words.insert(1, &self.url);
        let ran = self.run(&words)?;
        ensure!(ran.code == code, "{line}: exit code {}: {}{}", ran.code, ran.stdout, ran.stderr);
        Ok(ran.stdout + &ran.stderr)
    }

    /// Returns the JSON output of `etcdutl backup list`.
    pub fn list(&self) -> anyhow::Result<serde_json::Value> {
        let listed = self.run(&["list", &self.url, "-w", "json"])?;
        ensure!(listed.code == 0, "{}", listed.stderr);
        Ok(serde_json::from_str(&listed.stdout)?)
    }

    /// Waits until the timeline can be restored up to `revision` without a gap.
    pub fn wait_stored(&self, line: u64, revision: i64) -> anyhow::Result<()> {
        eventually(&format!("revision {revision} of line {line} is stored"), || {
            let Ok(listed) = self.list() else { return Ok(false) };
            let lines = listed["lines"].as_array().context("lines")?;
            let line = lines.iter().find(|found| found["line"] == line);
            let reached = line.and_then(|line| line["runs"][0]["to"]["revision"].as_i64());
            Ok(reached.is_some_and(|reached| reached >= revision))
        })
        .with_context(|| format!("{:?}", self.list()))
    }

    /// Restores a member's data directory, which must not exist.
    pub fn restore(&self, member: &Member, name: &str, cluster: &str, more: &[&str]) -> anyhow::Result<()> {
        let peer = format!("http://{}", member.peer_authority());
        let data_dir = member.data_dir().display().to_string();
        let mut args = vec!["restore", &self.url, "--name", name, "--initial-cluster", cluster];
        args.extend(["--initial-advertise-peer-urls", &peer, "--data-dir", &data_dir]);
        args.extend(more);
        let ran = self.run(&args)?;
        ensure!(ran.code == 0, "{}", ran.stderr);
        Ok(())
    }
}
