//! The listeners of a member. They are bound before the member starts. Clients are served once the member has published
//! its client URLs to the cluster.
//!
//! An address that is listed with both `http` and `https` accepts both plaintext and TLS connections.
//!
//! **Source**: etcd `server/embed/{etcd,serve}.go`.

mod frontend;
mod scrape;
mod standby;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::grpc::{Listener, Protocols};

use crate::config::Config;
use crate::config::url::Url;
use crate::listen;
use crate::log;
use crate::start::run_error::RunError;
pub(crate) use frontend::Frontend;
use frontend::Purpose;
pub(crate) use standby::Spare;
pub use standby::Standby;

/// The number of file descriptors that are reserved for purposes other than client connections.
pub(crate) const RESERVED_DESCRIPTORS: u64 = 150;

/// A bound address.
struct Bound {
    url: Url,
    plain: bool,
    secure: bool,
    listener: Listener,
}

/// The file of a unix socket that this process listens on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SocketFile {
    path: PathBuf,
    /// The device and inode, which distinguish this file from a later one with the same name.
    identity: (u64, u64),
}

impl SocketFile {
    fn at(path: &Path) -> std::io::Result<Self> {
        let metadata = std::fs::symlink_metadata(path)?;
        Ok(Self { path: path.to_owned(), identity: (metadata.dev(), metadata.ino()) })
    }

    /// Removes the file, unless another socket has replaced it.
    pub(crate) fn remove(&self) {
        if Self::at(&self.path).is_ok_and(|there| there == *self) {
            // It does not matter if the file is already gone.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// The URLs on which a member listens, with the ports that the operating system chose.
pub(crate) struct Addresses {
    pub client: Vec<Url>,
    pub peer: Vec<Url>,
}

/// The bound addresses of a member.
pub(crate) struct Listeners {
    client: Vec<Bound>,
    http: Vec<Bound>,
    metrics: Vec<Bound>,
    peer: Vec<Bound>,
    /// The Unix socket files of all listeners, which are removed at shutdown.
    files: Vec<SocketFile>,
}

impl Listeners {
    pub(crate) fn bind(config: &Config, standby: &mut Standby) -> Result<Self, RunError> {
        if config.socket_reuse_address || config.socket_reuse_port {
            log::info!("configuring socket options",
                "reuse-address" => config.socket_reuse_address, "reuse-port" => config.socket_reuse_port);
        }
        log::info!("configuring peer listeners", "listen-peer-urls" => &config.listen_peer_urls);
        let mut files = Vec::new();
        let peer = bind_all(&config.listen_peer_urls, config, &mut files, &mut Standby::default())
            .inspect_err(|error| {
                if matches!(error, RunError::Listen { .. }) {
                    log::error!("creating peer listener failed", "error" => error.to_string());
                }
            })?;
        log::info!("configuring client listeners", "listen-client-urls" => &config.listen_client_urls);
        if config.enable_pprof {
            log::info!("pprof is enabled", "path" => "/debug/pprof");
        }
        check_distinct_urls(config)?;
        Ok(Self {
            client: bind_all(&config.listen_client_urls, config, &mut files, standby)?,
            http: bind_all(&config.listen_client_http_urls, config, &mut files, standby)?,
            metrics: bind_all(&config.listen_metrics_urls, config, &mut files, standby)?,
            peer,
            files,
        })
    }

    pub(crate) fn addresses(&self, config: &Config) -> Addresses {
        Addresses {
            client: reachable(&config.listen_client_urls, &self.client),
            peer: reachable(&config.listen_peer_urls, &self.peer),
        }
    }

    /// Returns second handles to the sockets that serve HTTP, for a [`Standby`].
    pub(crate) fn spares(&self) -> Vec<Spare> {
        let clients = if self.http.is_empty() { &self.client } else { &self.http };
        let metrics = self.metrics.iter().filter_map(|bound| Spare::of(bound, true));
        clients.iter().filter_map(|bound| Spare::of(bound, false)).chain(metrics).collect()
    }

    /// Takes the list of Unix socket files.
    pub(crate) fn take_files(&mut self) -> Vec<SocketFile> {
        std::mem::take(&mut self.files)
    }

    /// Takes the peer listeners, for the transport.
    pub(crate) fn take_peer(&mut self, security: &Arc<dyn peer::net::Security>) -> Vec<peer::net::Listener> {
        let taken = std::mem::take(&mut self.peer).into_iter();
        taken
            .map(|bound| peer::net::Listener {
                socket: match bound.listener {
                    Listener::Tcp(listener) => peer::net::Socket::Tcp(listener),
                    Listener::Unix(listener) => peer::net::Socket::Unix(listener),
                },
                security: bound.secure.then(|| security.clone()),
                name: bound.url.as_str().to_owned(),
            })
            .collect()
    }

    /// Serves the metrics listeners. They are available even while the member waits for its peers or for a snapshot.
    pub(crate) fn serve_metrics(
        &mut self,
        frontend: &Frontend<'_>,
    ) -> Result<Vec<api::grpc::Serving>, RunError> {
        frontend.serve(std::mem::take(&mut self.metrics), Protocols::Http, Purpose::Monitoring)
    }

    /// Serves the client listeners.
    pub(crate) fn serve(self, frontend: &Frontend<'_>) -> Result<Vec<api::grpc::Serving>, RunError> {
        let (protocols, traffic) = match self.http.is_empty() {
            true => (Protocols::Both, "grpc+http"),
            false => (Protocols::Grpc, "grpc"),
        };
        let mut serving = frontend.serve(self.client, protocols, Purpose::Clients(traffic))?;
        serving.extend(frontend.serve(self.http, Protocols::Http, Purpose::Clients("http"))?);
        log::info!("grpc service status changed", "service" => "", "status" => "SERVING");
        Ok(serving)
    }
}

pub(crate) fn check_descriptor_limit() -> Result<(), RunError> {
    let limit = descriptor_limit();
    if limit <= RESERVED_DESCRIPTORS {
        return Err(RunError::Descriptors { limit, recommended: RESERVED_DESCRIPTORS });
    }
    Ok(())
}

fn descriptor_limit() -> u64 {
    let limit = env::real::resource_limit(rustix::process::Resource::Nofile);
    limit.and_then(|limit| limit.current).unwrap_or(u64::MAX)
}

/// Returns the address of a URL without its scheme.
fn address_of(url: &Url) -> String {
    if url.is_unix() { format!("unix:{}{}", url.host(), url.path()) } else { url.host().to_owned() }
}

/// Fails if an address is listed both for clients and for HTTP only.
pub(crate) fn check_distinct_urls(config: &Config) -> Result<(), RunError> {
    let clients = &config.listen_client_urls;
    let twice = |url: &&Url| clients.iter().any(|other| address_of(other) == address_of(url));
    if let Some(url) = config.listen_client_http_urls.iter().find(twice) {
        return Err(RunError::SameUrl(url.to_string()));
    }
    Ok(())
}

/// Returns `urls` with each port 0 replaced by the port that was bound.
fn reachable(urls: &[Url], all: &[Bound]) -> Vec<Url> {
    let actual = |url: &Url| {
        let bound = all.iter().find(|bound| address_of(&bound.url) == address_of(url));
        let address = bound.and_then(|bound| bound.listener.local_addr()).filter(|_| url.port() == "0");
        match (address, url.host().rsplit_once(':')) {
            (Some(address), Some((host, _))) => {
                Url::from_parts(url.scheme(), &format!("{host}:{}", address.port()))
            }
            _ => url.clone(),
        }
    };
    urls.iter().map(actual).collect()
}

fn bind_all(
    urls: &[Url],
    config: &Config,
    files: &mut Vec<SocketFile>,
    standby: &mut Standby,
) -> Result<Vec<Bound>, RunError> {
    check_descriptor_limit()?;
    let mut all: Vec<Bound> = Vec::new();
    for url in urls {
        let (plain, secure) = (!url.is_tls(), url.is_tls());
        if let Some(bound) = all.iter_mut().find(|bound| address_of(&bound.url) == address_of(url)) {
            bound.plain |= plain;
            bound.secure |= secure;
            continue;
        }
        let network = if url.is_unix() { "unix" } else { "tcp" };
        let address = format!("{}{}", url.host(), url.path());
        let bound = standby.take(url).map_or_else(|| bind(url, config, files), Ok);
        let listener = bound.map_err(|source| RunError::Listen { network, address, source })?;
        all.push(Bound { url: url.clone(), plain, secure, listener });
    }
    Ok(all)
}

fn bind(url: &Url, config: &Config, files: &mut Vec<SocketFile>) -> std::io::Result<Listener> {
    let options = listen::Options { reuse_port: config.socket_reuse_port };
    if url.is_unix() {
        // `unix:///abs/path` has an empty host and a path. `unix://name:port` means a file named `name:port`.
        let path = PathBuf::from(format!("{}{}", url.host(), url.path()));
        let listener = listen::unix(&path, options)?;
        files.push(SocketFile::at(&path)?);
        return Ok(Listener::Unix(listener));
    }
    listen::tcp(url.host(), options).map(Listener::Tcp)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member that exits slowly must not remove the socket of its successor.
    #[test]
    fn a_socket_is_removed_by_its_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let url = Url::parse(&format!("unix://{}", path.display())).unwrap();
        let (mut first, mut second) = (Vec::new(), Vec::new());
        let config = Config { socket_reuse_port: true, ..Config::default() };
        let _older = bind(&url, &config, &mut first).unwrap();
        let _newer = bind(&url, &config, &mut second).unwrap();
        first[0].remove();
        assert!(path.exists());
        second[0].remove();
        assert!(!path.exists());
        second[0].remove();
    }

    #[test]
    fn a_socket_with_a_listener_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let listen = |scheme: &str| {
            let url = Url::parse(&format!("{scheme}://{}", path.display())).unwrap();
            bind(&url, &Config::default(), &mut Vec::new()).map_err(|error| error.kind())
        };
        let Ok(Listener::Unix(first)) = listen("unix") else { panic!("the path should be free") };
        let file = SocketFile::at(&path).unwrap();
        // On Linux, the first attempt fills this queue.
        rustix::net::listen(&first, if cfg!(target_os = "linux") { 0 } else { 8 }).unwrap();

        for scheme in ["unix", "unixs", "unix"] {
            assert_eq!(listen(scheme).err(), Some(std::io::ErrorKind::AddrInUse));
            assert_eq!(SocketFile::at(&path).unwrap(), file);
        }
    }
}
