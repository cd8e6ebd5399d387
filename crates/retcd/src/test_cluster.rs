//! A cluster for the tests of programs that use etcd.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::{Client, EmbeddedMember, Error, MemberBuilder, StopReason, Url};

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Members on free loopback ports, with their data in a temporary directory. They do not call fsync, and each has one
/// worker thread and WAL segments of 1 MiB.
///
/// Dropping the cluster stops the members and deletes the directory.
#[derive(Debug)]
#[must_use = "dropping the cluster stops it"]
#[non_exhaustive]
pub struct TestCluster {
    // Fields are dropped in this order, so the members stop before their ports and directory are released.
    members: Vec<EmbeddedMember>,
    _ports: ReservedPorts,
    directory: TempDir,
}

impl TestCluster {
    /// Starts `size` members, named `member-0`, `member-1` and so on. Returns once all of them serve clients.
    pub async fn start(size: usize) -> Result<Self, Error> {
        Self::start_with(size, |_, member| member).await
    }

    /// Like [`TestCluster::start`], but passes each member's index and settings to `configure`. It must not change the
    /// member's name or peer URL.
    pub async fn start_with(
        size: usize,
        mut configure: impl FnMut(usize, MemberBuilder) -> MemberBuilder,
    ) -> Result<Self, Error> {
        if size == 0 {
            return Err(Error::Config("a cluster needs at least one member".to_owned()));
        }

        let directory = TempDir::with_prefix("retcd-")?;
        let mut ports = ReservedPorts::default();
        let mut peers = Vec::new();
        for index in 0..size {
            peers.push((format!("member-{index}"), ports.reserve()?));
        }

        let mut starts = Vec::new();
        for (index, (name, peer_url)) in peers.iter().enumerate() {
            let builder = EmbeddedMember::builder(directory.path().join(name))
                .name(name)
                .client_url(ports.reserve()?)
                .peer_url(peer_url.clone())
                .initial_cluster(peers.clone())
                .small_footprint()
                .flag("unsafe-no-fsync", true);
            starts.push(configure(index, builder).start());
        }

        let members = try_join_all(starts).await?;
        Ok(Self { members, _ports: ports, directory })
    }

    /// Returns all members, including those that have stopped.
    pub fn members(&self) -> &[EmbeddedMember] {
        &self.members
    }

    /// Returns the temporary directory. It has a data directory for each member.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Creates a client with all members as its endpoints.
    pub async fn client(&self) -> Result<Client, client::Error> {
        Client::connect(self.client_options()).await
    }

    /// Returns the options of [`TestCluster::client`]. Their `endpoints` also suit other client libraries.
    pub fn client_options(&self) -> client::Options {
        client::Options::new(self.members.iter().flat_map(EmbeddedMember::client_urls).map(Url::as_str))
    }

    /// Waits until a member is the leader, and returns it. Without a quorum, this can wait forever.
    pub async fn leader(&self) -> &EmbeddedMember {
        loop {
            for member in &self.members {
                if member.is_leader().await {
                    return member;
                }
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    /// Starts all members that have stopped again, with their ports and data. Removed members stay stopped.
    pub async fn restart_stopped(&mut self) -> Result<(), Error> {
        let stopped = self
            .members
            .iter_mut()
            .filter(|member| member.stop_reason().is_some_and(|reason| reason != StopReason::Removed));
        try_join_all(stopped.map(restart)).await?;
        Ok(())
    }
}

async fn restart(member: &mut EmbeddedMember) -> Result<(), Error> {
    match EmbeddedMember::start(member.config().clone()).await {
        Ok(restarted) => *member = restarted,
        Err(Error::Removed) => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

impl Drop for TestCluster {
    /// Stops the members at the same time, so that leadership does not pass from each to the next.
    fn drop(&mut self) {
        for member in &self.members {
            member.request_stop(Duration::ZERO);
        }
    }
}

/// Keeps other tests from being given the cluster's ports before a member starts, or while it is stopped.
///
/// Each socket is bound but does not listen. Linux then never selects its port as a free one, but lets a member bind it.
#[derive(Debug, Default)]
struct ReservedPorts {
    sockets: Vec<TcpSocket>,
}

impl ReservedPorts {
    fn reserve(&mut self) -> io::Result<Url> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let url = Url::from_parts("http", &socket.local_addr()?.to_string());

        // Other systems would refuse the member's bind.
        if cfg!(target_os = "linux") {
            self.sockets.push(socket);
        }
        Ok(url)
    }
}
