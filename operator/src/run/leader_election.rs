//! Leader election: only the operator that holds a Kubernetes `Lease` acts.
//!
//! Expiry is measured on the local clock, from when the last renewal was observed, so clock skew does not matter. A
//! leader that cannot renew for two thirds of the lease duration stops before another operator can take over.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease as Record, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt as _};

use super::context::Settings;
use super::log;
use crate::api::names;

const LEASE_DURATION: Duration = Duration::from_secs(15);
const RENEW_TIMEOUT: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(3);

pub struct Lease {
    records: Api<Record>,
    name: String,
    identity: String,
    /// Published for `kubectl etcd undo`, which needs a retcd image for clusters of upstream etcd too.
    default_image: (String, String),
    /// The last renewal by another holder, and when it was observed.
    seen: Option<(Option<MicroTime>, Instant)>,
}

impl Lease {
    pub fn new(client: Client, settings: &Settings) -> Self {
        let records = Api::namespaced(client, &settings.lease_namespace);
        let default_image = (names::DEFAULT_IMAGE.to_owned(), settings.images.retcd.clone());
        Self {
            records,
            name: settings.lease_name(),
            identity: settings.identity.clone(),
            default_image,
            seen: None,
        }
    }

    /// Waits until this process holds the Lease.
    pub async fn acquire(&mut self) {
        while !self.attempt(RENEW_TIMEOUT).await {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Tries once to acquire the Lease. The timeout is needed because the API server may die without answering.
    async fn attempt(&mut self, timeout: Duration) -> bool {
        let reason = match tokio::time::timeout(timeout, self.take()).await {
            Ok(Ok(is_held)) => return is_held,
            Ok(Err(error)) => super::explain(&error),
            Err(_) => "the API server does not answer".to_owned(),
        };
        log::warn("", &format!("lease {}: {reason}", self.name));
        false
    }

    /// Keeps renewing the Lease, and returns when it is lost.
    pub async fn keep(&mut self) {
        let mut renewed = Instant::now();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let begun = Instant::now();
            match tokio::time::timeout(RENEW_TIMEOUT.saturating_sub(renewed.elapsed()), self.take()).await {
                Ok(Ok(true)) => renewed = begun,
                Ok(Ok(false)) => return,
                Ok(Err(error)) => log::warn("", &format!("lease {}: {}", self.name, super::explain(&error))),
                Err(_) => return,
            }
            if renewed.elapsed() >= RENEW_TIMEOUT {
                return;
            }
        }
    }

    /// Releases the Lease, so that another operator can take over immediately.
    pub async fn release(&self) {
        let Ok(Some(mut record)) = self.records.get_opt(&self.name).await else { return };
        let spec = record.spec.get_or_insert_default();
        if spec.holder_identity.as_ref() == Some(&self.identity) {
            spec.holder_identity = None;
            // If this fails, the Lease expires in a few seconds.
            let _ = self.records.replace(&self.name, &PostParams::default(), &record).await;
        }
    }

    /// Acquires or renews the Lease, unless another process holds it.
    async fn take(&mut self) -> kube::Result<bool> {
        let now = MicroTime(Timestamp::now());
        let Some(mut record) = self.records.get_opt(&self.name).await? else {
            let metadata = ObjectMeta {
                name: Some(self.name.clone()),
                annotations: Some([self.default_image.clone()].into()),
                ..ObjectMeta::default()
            };
            let record = Record { metadata, spec: Some(self.spec(None, now)) };
            return won(self.records.create(&PostParams::default(), &record).await);
        };
        let old = record.spec.take().unwrap_or_default();
        let is_free =
            old.holder_identity.as_ref().is_none_or(|holder| holder.is_empty() || *holder == self.identity);
        if !is_free && !self.has_expired(&old) {
            return Ok(false);
        }
        record.spec = Some(self.spec(Some(old), now));
        record.annotations_mut().extend([self.default_image.clone()]);
        // The write carries the resource version that was read, so only one of two candidates succeeds.
        won(self.records.replace(&self.name, &PostParams::default(), &record).await)
    }

    fn has_expired(&mut self, old: &LeaseSpec) -> bool {
        match &self.seen {
            Some((renewal, at)) if *renewal == old.renew_time => at.elapsed() > LEASE_DURATION,
            _ => {
                self.seen = Some((old.renew_time.clone(), Instant::now()));
                false
            }
        }
    }

    fn spec(&self, old: Option<LeaseSpec>, now: MicroTime) -> LeaseSpec {
        let old = old.unwrap_or_default();
        let is_same = old.holder_identity.as_ref() == Some(&self.identity);
        let transitions = old.lease_transitions.unwrap_or(0);
        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            acquire_time: if is_same { old.acquire_time } else { Some(now.clone()) },
            renew_time: Some(now),
            lease_transitions: Some(if is_same { transitions } else { transitions + 1 }),
            ..LeaseSpec::default()
        }
    }
}

fn won(written: kube::Result<Record>) -> kube::Result<bool> {
    match written {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::mock::Server;
    use super::super::tests::settings;
    use super::*;

    #[tokio::test]
    async fn the_lease_names_the_default_image_of_its_holder() {
        let server = Arc::new(Server::default());
        let mut settings = settings();

        for image in ["retcd:1", "retcd:2"] {
            image.clone_into(&mut settings.images.retcd);
            Lease::new(server.client(), &settings).acquire().await;
            let lease = &server.all("leases")[&settings.lease_name()];
            assert_eq!(lease["metadata"]["annotations"][names::DEFAULT_IMAGE], image);
        }
    }

    #[tokio::test]
    async fn an_unanswered_request_is_retried() {
        let server = Arc::new(Server::default());
        let mut lease = Lease::new(server.client(), &settings());
        server.ignore(1);
        assert!(!lease.attempt(Duration::from_millis(10)).await);
        assert!(lease.attempt(RENEW_TIMEOUT).await);
    }
}
