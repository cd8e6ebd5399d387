//! The async handle of a member that runs in this process.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use crate::supervisor::{Started, Supervisor};
use crate::{Client, Config, Error, MemberBuilder, StopReason, Url};

/// A member that runs on its own threads in this process.
///
/// Dropping it closes its connections, transfers leadership and stops it. That is safe in async code, but blocks until the
/// member has released its ports and files. [`EmbeddedMember::stop`] does not block, and lets open requests finish.
#[must_use = "dropping the member stops it"]
#[non_exhaustive]
pub struct EmbeddedMember {
    supervisor: Supervisor,
    started: Started,
}

impl EmbeddedMember {
    /// Begins to configure a member that keeps its data in `data_dir`.
    pub fn builder(data_dir: impl AsRef<Path>) -> MemberBuilder {
        MemberBuilder::new(data_dir.as_ref())
    }

    pub(crate) async fn start(config: Config) -> Result<Self, Error> {
        crate::log::default_to_tracing();
        let (supervisor, started) = Supervisor::start(config).await?;
        Ok(Self { supervisor, started })
    }

    /// Returns the member's ID, as in [`Client::member_list`].
    pub fn id(&self) -> u64 {
        self.started.id
    }

    /// Returns the member's configuration, including values that were determined during startup.
    pub fn config(&self) -> &Config {
        &self.started.config
    }

    /// Returns the URLs on which the member listens for clients.
    pub fn client_urls(&self) -> &[Url] {
        &self.started.client_urls
    }

    /// Returns the URLs on which the member listens for other members.
    pub fn peer_urls(&self) -> &[Url] {
        &self.started.peer_urls
    }

    /// Creates a client whose only endpoint is this member.
    pub async fn client(&self) -> Result<Client, client::Error> {
        Client::connect(self.client_options()).await
    }

    /// Returns the options of [`EmbeddedMember::client`], to which you can add TLS settings or credentials.
    pub fn client_options(&self) -> client::Options {
        client::Options::new(self.client_urls().iter().map(Url::as_str))
    }

    /// Returns whether the member is running and regards itself as the leader. This may be outdated at once, so use
    /// [`client::concurrency`] to elect a leader among your own processes.
    pub async fn is_leader(&self) -> bool {
        self.supervisor.is_leader().await
    }

    /// Returns why the member has stopped, or `None` while it runs.
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.supervisor.stop_reason()
    }

    /// Waits until the member has stopped and has released its ports and files. Dropping the future has no effect.
    pub async fn stopped(&self) -> StopReason {
        self.supervisor.stopped().await
    }

    /// Finishes open requests, transfers leadership and stops the member. Returns [`StopReason::Requested`], unless the
    /// member had stopped already for another reason.
    pub async fn stop(&self) -> StopReason {
        self.request_stop(self.config().request_timeout());
        self.stopped().await
    }

    pub(crate) fn request_stop(&self, drain_timeout: Duration) {
        self.supervisor.request_stop(drain_timeout);
    }
}

// The configuration is left out, because it can contain passwords.
impl fmt::Debug for EmbeddedMember {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("EmbeddedMember").field("name", &self.config().name).finish_non_exhaustive()
    }
}
