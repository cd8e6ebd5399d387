//! Object storage servers on loopback. `tools/fetch-s3` installs the default server, and `tools/check-stores` the
//! others.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail, ensure};
use interop::cluster::eventually;
use interop::member::free_port;
use interop::programs::cache;

/// An implementation of object storage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// The default S3 server of the tests.
    Minio,
    /// Another S3 server that is used in production.
    SeaweedFs,
    /// The Azure Blob Storage emulator.
    Azurite,
    /// A Google Cloud Storage emulator.
    Gcs,
}

/// The access key ID and secret for all servers.
const KEY: (&str, &str) = ("backup", "not-a-secret");
/// The secret in base64, as Azure requires it.
const KEY_BASE64: &str = "bm90LWEtc2VjcmV0";
/// A script that creates the container in Azurite, which is possible only through the API.
const MAKE_CONTAINER: &str = "
    const { BlobServiceClient, StorageSharedKeyCredential } = require('@azure/storage-blob');
    const [url, name, key] = process.argv.slice(1);
    const service = new BlobServiceClient(url, new StorageSharedKeyCredential(name, key));
    service.getContainerClient('bucket').createIfNotExists();
";

impl Kind {
    /// Returns the server that `RETCD_BACKUP_STORE` selects, if any.
    pub fn chosen() -> anyhow::Result<Option<Self>> {
        Ok(Some(match std::env::var("RETCD_BACKUP_STORE").unwrap_or_default().as_str() {
            "" => return Ok(None),
            "minio" => Self::Minio,
            "seaweedfs" => Self::SeaweedFs,
            "azurite" => Self::Azurite,
            "gcs" => Self::Gcs,
            other => bail!("RETCD_BACKUP_STORE: there is no {other}: minio, seaweedfs, azurite, gcs"),
        }))
    }

    /// Returns environment variables with static credentials, so that clients try no other source.
    pub fn variables(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Minio | Self::SeaweedFs => {
                &[("AWS_ACCESS_KEY_ID", KEY.0), ("AWS_SECRET_ACCESS_KEY", KEY.1)]
            }
            Self::Azurite => &[("AZURE_STORAGE_ACCOUNT", KEY.0), ("AZURE_STORAGE_KEY", KEY_BASE64)],
            Self::Gcs => &[],
        }
    }

    fn archive(self, endpoint: &str) -> String {
        match self {
            Self::Minio | Self::SeaweedFs => format!("s3://bucket/some/path?endpoint={endpoint}"),
            Self::Azurite => format!("az://bucket/some/path?endpoint={endpoint}/{}", KEY.0),
            Self::Gcs => format!("gs://bucket/some/path?endpoint={endpoint}&anonymous=true"),
        }
    }

    /// Returns the command that starts the server with its data in `dir`.
    fn command(self, port: u16, dir: &Path) -> anyhow::Result<Command> {
        let stores = cache().join("stores");
        let (program, from) = match self {
            Self::Minio => (cache().join("s3/minio"), "fetch-s3"),
            Self::SeaweedFs => (stores.join("weed"), "check-stores"),
            Self::Azurite => (stores.join("azurite/node_modules/.bin/azurite-blob"), "check-stores"),
            Self::Gcs => (stores.join("gcs"), "check-stores"),
        };
        ensure!(program.exists(), "{} is missing: run tools/{from}", program.display());
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", dir);
        let port = port.to_string();
        match self {
            Self::Minio => {
                command.args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")]).arg(dir);
                command.envs([("MINIO_ROOT_USER", KEY.0), ("MINIO_ROOT_PASSWORD", KEY.1)]);
                command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
            }
            Self::SeaweedFs => {
                let of_grpc = free_port()?.to_string();
                command.args(["mini", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
                command.args(["-master.telemetry=false", "-admin.ui=false", "-webdav=false"]);
                command.arg("-s3.port.iceberg=0");
                command.arg(format!("-s3.port={port}")).arg(format!("-s3.port.grpc={of_grpc}"));
                command.arg(format!("-dir={}", dir.display())).envs(self.variables().iter().copied());
            }
            Self::Azurite => {
                command.args(["--blobHost", "127.0.0.1", "--blobPort", &port, "--disableTelemetry"]);
                command.args(["--skipApiVersionCheck", "--silent", "--location"]).arg(dir);
                command.env("AZURITE_ACCOUNTS", format!("{}:{KEY_BASE64}", KEY.0));
            }
            Self::Gcs => {
                command.arg(format!("127.0.0.1:{port}")).arg(dir);
            }
        }
        Ok(command)
    }

    /// Prepares the bucket. Servers that map buckets to directories have it from the start, but MinIO serves it only
    /// shortly after it begins to respond. SeaweedFS creates it on request, and keeps it across restarts.
    fn make_bucket(self, endpoint: &str) -> anyhow::Result<()> {
        if matches!(self, Self::Minio | Self::SeaweedFs) {
            let (user, bucket) = (format!("{}:{}", KEY.0, KEY.1), format!("{endpoint}/bucket"));
            let look =
                ["--silent", "--fail", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user, &bucket];
            let request = |method| {
                let mut curl = Command::new("curl");
                anyhow::Ok(
                    curl.args(["--request", method]).args(look).stdout(Stdio::null()).status()?.success(),
                )
            };
            return eventually("the bucket is there", || {
                Ok(request("GET")? || self == Self::SeaweedFs && request("PUT")?)
            });
        }
        if self != Self::Azurite {
            return Ok(());
        }
        let modules = cache().join("stores/azurite/node_modules");
        let url = format!("{endpoint}/{}", KEY.0);
        let made = Command::new("node")
            .args(["-e", MAKE_CONTAINER, &url, KEY.0, KEY_BASE64])
            .env("NODE_PATH", modules)
            .output()
            .context("node")?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        Ok(())
    }
}

/// A storage server on loopback. It is killed on drop.
pub struct Server {
    pub kind: Kind,
    port: u16,
    dir: PathBuf,
    child: Option<Child>,
}

impl Server {
    /// Starts a server with its data in `dir` and a bucket for the archive.
    pub fn start(kind: Kind, dir: &Path) -> anyhow::Result<Self> {
        let bucket = if matches!(kind, Kind::Minio | Kind::Gcs) { "objects/bucket" } else { "objects" };
        std::fs::create_dir_all(dir.join(bucket))?;
        let mut server = Self { kind, port: free_port()?, dir: dir.to_owned(), child: None };
        server.run()?;
        Ok(server)
    }

    fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Returns the value for `--backup-url`.
    pub fn archive(&self) -> String {
        self.kind.archive(&self.endpoint())
    }

    /// Starts the server process. A restart uses the same port.
    pub fn run(&mut self) -> anyhow::Result<()> {
        let log = std::fs::File::options().create(true).append(true).open(self.dir.join("log"))?;
        let mut command = self.kind.command(self.port, &self.dir.join("objects"))?;
        command.current_dir(&self.dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn()?);
        eventually("the store answers", || {
            Ok(std::net::TcpStream::connect(("127.0.0.1", self.port)).is_ok())
        })?;
        self.kind.make_bucket(&self.endpoint())
    }

    /// Kills the server with SIGKILL. The two emulators are shut down gracefully instead: Azurite would lose recently
    /// acknowledged writes, and the Google emulator could keep a partial object, which real storage never does.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            match self.kind {
                Kind::Azurite | Kind::Gcs => drop(Command::new("kill").arg(child.id().to_string()).status()?),
                _ => child.kill()?,
            }
            child.wait()?;
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
