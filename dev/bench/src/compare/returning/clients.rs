//! What each client has on the member, and what it does when it returns.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::authpb::{Permission, permission};
use proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};

use crate::compare::client::{Client, Watch};
use crate::wire::Duplex;

const ROLE: &str = "clients";
const LEASE_SECONDS: i64 = 3600;
const CONCURRENT_REGISTRATIONS: usize = 64;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(900);

pub(super) struct Clients(Vec<Registration>);

/// A client's key and its lease. The client's watch has not yet received the put of that key.
struct Registration {
    number: usize,
    user: String,
    lease: i64,
    revision: i64,
}

impl Clients {
    /// Creates the users, each with a password of its own, and a key and a lease for each client. Then enables authentication.
    pub async fn register(address: &str, count: usize, users: usize) -> anyhow::Result<Self> {
        let client = Client::connect(address).await?;
        let registering =
            stream::iter(0..count).map(|number| Registration::create(&client, number, user(number % users)));
        let registrations = registering.buffered(CONCURRENT_REGISTRATIONS).try_collect().await?;

        add_role(&client, "root").await?;
        add_user(&client, "root", "root").await?;
        add_role(&client, ROLE).await?;
        for number in 0..users {
            add_user(&client, &user(number), ROLE).await?;
        }

        client.call::<pb::AuthEnableResponse>("Auth/AuthEnable", &pb::AuthEnableRequest {}).await?;
        Ok(Self(registrations))
    }

    /// Serves all clients at once, and returns how many attempts failed. All stay connected until the last is served.
    pub async fn resume_all(&self, address: &str) -> anyhow::Result<usize> {
        let errors = Cell::new(0);
        let last_error = Cell::new(None);
        let resume = async |registration: &Registration| {
            loop {
                match registration.resume(address).await {
                    Ok(streams) => return anyhow::Ok(streams),
                    Err(error) => last_error.set(Some(error)),
                }
                errors.set(errors.get() + 1);
                sleep(RETRY_INTERVAL).await;
            }
        };

        let served = timeout(TIMEOUT, try_join_all(self.0.iter().map(resume))).await;
        if let Some(error) = last_error.take() {
            eprintln!("{} attempts failed, the last with: {error:#}", errors.get());
        }
        served.context("some clients were not served")??;
        Ok(errors.get())
    }
}

impl Registration {
    async fn create(client: &Client<'_>, number: usize, user: String) -> anyhow::Result<Self> {
        let grant = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease = client.call::<pb::LeaseGrantResponse>("Lease/LeaseGrant", &grant).await?.id;

        let put = pb::PutRequest { key: key(number).into(), lease, ..Default::default() };
        let header = client.call::<pb::PutResponse>("KV/Put", &put).await?.header;
        Ok(Self { number, user, lease, revision: header.context("the response has no header")?.revision })
    }

    /// Connects, logs in, renews the lease and receives the missed event. Returns the two open streams.
    async fn resume(&self, address: &str) -> anyhow::Result<(Duplex, Watch)> {
        let mut client = Client::connect(address).await?;
        client.log_in(&self.user, &password(&self.user)).await?;

        tokio::try_join!(self.renew_lease(&client), self.resume_watch(&client))
    }

    async fn renew_lease(&self, client: &Client<'_>) -> anyhow::Result<Duplex> {
        let mut renewals = client.open("Lease/LeaseKeepAlive").await?;
        renewals.send(&pb::LeaseKeepAliveRequest { id: self.lease })?;

        let renewed: pb::LeaseKeepAliveResponse =
            renewals.receive().await?.context("the lease stream ended")?;
        ensure!(renewed.ttl > 0, "a lease has expired");
        Ok(renewals)
    }

    async fn resume_watch(&self, client: &Client<'_>) -> anyhow::Result<Watch> {
        let create = pb::WatchCreateRequest {
            key: key(self.number).into(),
            start_revision: self.revision,
            ..Default::default()
        };
        let mut watch = client.watch(create).await?;

        let events = watch.next().await?.events;
        let revisions: Vec<_> = events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).collect();
        ensure!(revisions == [self.revision], "a watch missed its event");
        Ok(watch)
    }
}

fn key(client: usize) -> String {
    format!("clients/{client}")
}

pub(super) fn user(number: usize) -> String {
    format!("user-{number}")
}

pub(super) fn password(user: &str) -> String {
    format!("password of {user}")
}

/// Adds a role that may read and write the keys of all clients.
async fn add_role(client: &Client<'_>, name: &str) -> anyhow::Result<()> {
    client
        .call::<pb::AuthRoleAddResponse>("Auth/RoleAdd", &pb::AuthRoleAddRequest { name: name.into() })
        .await?;

    let perm = Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: "clients/".into(),
        range_end: "clients0".into(),
    };
    let grant = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm: Some(perm) };
    client.call::<pb::AuthRoleGrantPermissionResponse>("Auth/RoleGrantPermission", &grant).await.map(drop)
}

async fn add_user(client: &Client<'_>, name: &str, role: &str) -> anyhow::Result<()> {
    let add = pb::AuthUserAddRequest { name: name.into(), password: password(name), ..Default::default() };
    client.call::<pb::AuthUserAddResponse>("Auth/UserAdd", &add).await?;

    let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() };
    client.call::<pb::AuthUserGrantRoleResponse>("Auth/UserGrantRole", &grant).await.map(drop)
}
