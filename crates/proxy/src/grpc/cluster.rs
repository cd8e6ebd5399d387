//! The Cluster service, and the registration of this proxy in the cluster.
//!
//! If the proxy has an advertised address, `MemberList` returns proxies instead of members: all proxies registered
//! under the resolver prefix, or just this one. All other calls are forwarded to the cluster.
//!
//! A proxy registers by writing the key `<prefix>/<address>` with a lease that it keeps alive. If the lease is lost, it
//! registers again. Registration keys are stored inside the proxy's namespace.
//!
//! **Source**: etcd `server/proxy/grpcproxy/{cluster,register}.go`, `client/v3/naming/endpoints`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::grpc::{CallContext, Code, Status};
use bytes::Bytes;
use client::concurrency::Session;
use client::internal::Namespace;
use client::{Client, Error};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::event::EventType;
use serde_json::{Value, json};
use telemetry::log;
use tokio::time::sleep;

use super::Proxy;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The settings with which this proxy advertises and registers itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// `--advertise-client-url`.
    pub advertise: String,
    /// `--resolver-prefix`.
    pub prefix: String,
    /// `--resolver-ttl`, in seconds.
    pub ttl_seconds: i64,
}

/// The address and metadata of a registered proxy.
type Registered = (String, Value);

/// The proxies registered under the prefix, by key.
pub(crate) type Proxies = Arc<Mutex<BTreeMap<Bytes, Registered>>>;

/// Handles `Cluster.MemberList`.
pub(crate) async fn member_list(
    proxy: &Proxy,
    context: &CallContext,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Status> {
    if proxy.identity.advertise.is_empty() {
        return proxy.upstream.call(context, request).await;
    }
    let registered: Vec<Registered> = proxy.proxies.lock().values().cloned().collect();
    let members = match registered.is_empty() {
        true => vec![member(env::platform::host_name(), proxy.identity.advertise.clone())],
        false => registered
            .into_iter()
            .map(|(address, meta)| Ok(member(name_in(&meta)?, address)))
            .collect::<Result<_, Status>>()?,
    };
    Ok(pb::MemberListResponse { header: None, members })
}

fn member(name: String, address: String) -> pb::Member {
    pb::Member { name, client_ur_ls: vec![address], ..Default::default() }
}

/// Extracts the name from a proxy's metadata, which is a string that contains JSON.
fn name_in(meta: &Value) -> Result<String, Status> {
    let unreadable = |reason: String| Status::new(Code::Unknown, reason);
    let text = meta.as_str().ok_or_else(|| unreadable("a registered proxy has invalid metadata".into()))?;
    let meta: Value = serde_json::from_str(text).map_err(|error| unreadable(error.to_string()))?;
    Ok(meta["name"].as_str().unwrap_or_default().to_owned())
}

/// Returns the value stored under a proxy's registration key.
fn entry(address: &str, name: &str) -> String {
    let meta = json!({ "name": name }).to_string();
    json!({ "Op": 0, "Addr": address, "Metadata": meta }).to_string()
}

fn parse(value: &[u8]) -> Option<Registered> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    Some((entry["Addr"].as_str().unwrap_or_default().to_owned(), entry["Metadata"].clone()))
}

/// Keeps this proxy registered. Never returns.
pub(crate) async fn register(client: Client, namespace: Namespace, identity: Identity) {
    loop {
        match register_once(&client, &namespace, &identity).await {
            Ok(session) => {
                log::info!(
                    "registered session with lease",
                    "addr" => &identity.advertise,
                    "lease-ttl" => identity.ttl_seconds
                );
                session.done().await;
                log::warn!("session expired; possible network partition or server restart");
                log::warn!("creating a new session to rejoin");
            }
            Err(error) => log::warn!("failed to create a session", "error" => error.to_string()),
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn register_once(
    client: &Client,
    namespace: &Namespace,
    identity: &Identity,
) -> Result<Session, Error> {
    let session = Session::new(client, identity.ttl_seconds).await?;
    let put = pb::PutRequest {
        key: format!("{}/{}", identity.prefix, identity.advertise).into(),
        value: entry(&identity.advertise, &env::platform::host_name()).into(),
        lease: session.lease(),
        ..Default::default()
    };
    let operation = pb::RequestOp { request: Some(Request::RequestPut(put)) };
    let mut txn = pb::TxnRequest { success: vec![operation], ..Default::default() };
    namespace.prefix_txn(&mut txn);
    match client.call(txn).await {
        Ok(_) => Ok(session),
        Err(error) => {
            // The registration failed. Close the session, and return the registration error even if closing fails too.
            let _ = session.close().await;
            Err(error)
        }
    }
}

/// Keeps `proxies` in sync with the registration keys. Never returns.
pub(crate) async fn observe(client: Client, namespace: Namespace, prefix: String, proxies: Proxies) {
    loop {
        if let Err(error) = observe_once(&client, &namespace, &prefix, &proxies).await {
            log::warn!(
                "failed to establish endpoint watch",
                "prefix" => &prefix,
                "error" => error.to_string()
            );
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn observe_once(
    client: &Client,
    namespace: &Namespace,
    prefix: &str,
    proxies: &Proxies,
) -> Result<(), Error> {
    let (mut key, mut range_end) = client::internal::with_prefix(format!("{prefix}/"));
    namespace.add_prefix(&mut key, &mut range_end);
    let range = pb::RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        serializable: true,
        ..Default::default()
    };
    let now = client.call(range).await?;
    let registered = now.kvs.iter().filter_map(|kv| Some((kv.key.clone(), parse(&kv.value)?)));
    *proxies.lock() = registered.collect();
    let start_revision = now.header.map_or(0, |header| header.revision) + 1;
    let mut watch =
        client.watch(pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() });
    while let Some(answer) = watch.next().await {
        let response = answer?;
        if let Some(error) = client::internal::cancel_error(&response) {
            return Err(error);
        }
        let mut proxies = proxies.lock();
        for event in response.events {
            let kind = event.r#type();
            let Some(kv) = event.kv else { continue };
            match (kind, parse(&kv.value)) {
                (EventType::Delete, _) => drop(proxies.remove(&kv.key)),
                (EventType::Put, Some(registered)) => drop(proxies.insert(kv.key, registered)),
                (EventType::Put, None) => log::warn!("unmarshal endpoint update failed"),
            }
        }
    }
    log::info!("endpoints watch channel closed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_written_and_read_as_etcds() {
        let text = entry("127.0.0.1:23790", "host");
        assert_eq!(text, r#"{"Op":0,"Addr":"127.0.0.1:23790","Metadata":"{\"name\":\"host\"}"}"#);
        let (address, meta) = parse(text.as_bytes()).unwrap();
        assert_eq!((address.as_str(), name_in(&meta).unwrap().as_str()), ("127.0.0.1:23790", "host"));
        assert_eq!(parse(b"no json"), None);
        assert!(name_in(&Value::Null).is_err());
    }
}
