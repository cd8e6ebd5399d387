//! Defragments the database, and updates the server log, the metrics and the gRPC health status accordingly.
//!
//! Reads and writes continue during a defragmentation, so clients need not avoid the member. The feature gate
//! `StopGRPCServiceOnDefrag` exists for load balancers that were set up for etcd, which does block.
//!
//! A change of the membership during a defragmentation does make the member wait. The old file takes disk space for as
//! long as a snapshot is being downloaded from it.
//!
//! **Source**: etcd `server/etcdserver/api/v3rpc/{maintenance,health}.go`.

use std::path::Path;
use std::time::Instant;

use backend::Backend;

use super::Node;
use crate::log;
use crate::metrics::Metrics;

fn defragment(backend: &Backend, path: &Path, metrics: &Metrics) -> Result<(), backend::Error> {
    let start = Instant::now();
    metrics.defrag_inflight.set(1);
    let done = datadir::defragment::defragment(backend, path);
    metrics.defrag_inflight.set(0);
    metrics.backend_defrag_duration.observe(start.elapsed());
    done
}

/// Handles a client's Defragment request.
///
/// # Errors
/// The backend failed, or the member is stopping.
pub async fn on_request(node: Node) -> Result<(), api::error::Error> {
    log::info!("starting defragment");
    let stops = node.parts().stop_serving_on_defrag;
    if stops {
        node.parts().serving.send_replace(false);
        log::warn!("grpc service status changed",
            "service" => "", "status" => "NOT_SERVING", "reason" => "defrag is active");
    }
    let running = node.clone();
    // Set the health status back to SERVING inside the blocking task, not after awaiting it. If the client
    // disconnects, this future is dropped while the task keeps running.
    let done = tokio::task::spawn_blocking(move || {
        let parts = running.parts();
        let done = defragment(&parts.backend, &parts.db_path, &parts.common.metrics);
        parts.serving.send_replace(true);
        log::info!("grpc service status changed", "service" => "", "status" => "SERVING");
        done
    });
    match done.await {
        Ok(Ok(())) => {
            log::info!("finished defragment");
            Ok(())
        }
        Ok(Err(error)) => {
            log::warn!("failed to defragment", "error" => error.to_string());
            Err(error.into())
        }
        Err(_) => Err(api::error::Error::Stopped),
    }
}
