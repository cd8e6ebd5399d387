//! Starts the transport to the peers.

use std::sync::Arc;

use api::grpc::Workers;
use datadir::admission::Origin;
use peer::net::{Dialer, Listener};
use peer::{Client, Identity, Transport};

use super::{Options, StartError};
use crate::bootstrap::{Existing, Parts};
use crate::driver::Common;
use crate::driver::backlog::Backlog;
use crate::driver::inbox::Inbox;
use crate::node::peers::{PeerSide, Peers, peer_logger};
use crate::startup_gate::StartupGate;

/// The network resources of a starting member.
pub struct Network {
    /// Connects to peers.
    pub dialer: Dialer,
    /// Sends requests to peers.
    pub client: Client,
    /// The bound peer listeners.
    pub listeners: Vec<Listener>,
    /// The existing cluster, if the member is joining one.
    pub existing: Option<Existing>,
    /// What the member tells its peers about the data from which it began.
    pub origin: Option<Origin>,
}

impl Network {
    /// Starts the transport. Requests that need the node are served only after [`PeerSide::set_node`] is called.
    ///
    /// # Errors
    /// A peer URL is invalid, or a thread cannot be started.
    pub fn open(
        self,
        common: &Common,
        options: &Options,
        parts: &Parts,
        workers: &Arc<Workers>,
        gate: &StartupGate,
        backlog: Backlog,
    ) -> Result<Peers, StartError> {
        let setup = &options.bootstrap;
        let inbox = Arc::new(Inbox::new(backlog));
        let side = Arc::new(PeerSide::new(common, setup, parts, workers, gate, &inbox, self.origin));

        let own = parts.shared.cluster().member(parts.member_id).map(|own| own.peer_urls.clone());
        let own_urls = own.unwrap_or_else(|| setup.advertise_peer_urls.clone());
        let config = peer::Config {
            identity: Identity::new(parts.member_id, parts.cluster_id, setup.compat, &own_urls)?,
            handler: side.clone(),
            dialer: self.dialer,
            read_timeout: options.raft_read_timeout,
            write_timeout: options.raft_write_timeout,
            snapshot_dir: setup.snap_dir(),
            disk: common.disk.clone(),
            log: peer_logger(),
        };
        let transport = Transport::start(config, self.listeners)?;
        for member in self.existing.iter().flat_map(|existing| &existing.members) {
            transport.add_remote(member.id, &member.peer_urls)?;
        }
        Ok(Peers { transport, client: self.client, side, inbox })
    }
}
