//! The web UI of `etcdctl console`, which shows and edits the keys of any etcd cluster.
//!
//! ```text
//! browser ── web (authentication) ── Console (dispatch) ── calls/* (handlers) ── client ── cluster
//! ```
//!
//! - The console connects to the endpoints from the command line. The views about members also use the member
//!   list, and so does everything else while no given endpoint serves ([`endpoints`]).
//!   It never connects to an address that the page sends.
//! - After a login, requests use that user's credentials, so etcd's own roles decide what the user can see.
//! - All modifying calls are in [`calls::change`], which `--read-only` disables as a whole.
//! - Reads are pinned to a revision and paginated, with limits on count, size and time. A cluster of any size therefore
//!   needs little memory, and the first results appear quickly.
//! - Keys and values are sent as strings if they are valid UTF-8, and otherwise in base64 ([`wire::Octets`]). 64-bit
//!   numbers are sent as strings, because JavaScript would lose precision.
//!
//! The console deliberately stores no data, apart from the temporary database of an archive search. It never
//! saves passwords on disk or in the browser.

#![forbid(unsafe_code)]

mod archive_search;
mod calls;
mod endpoints;
mod errors;
mod kinds;
mod outages;
mod permissions;
mod sessions;
mod tabs;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::mpsc;
use web::{Caller, Event, File, Page, Refusal};

use crate::archive_search::ArchiveSearch;
pub use crate::archive_search::ArchiveSettings;
use crate::sessions::Sessions;
use crate::tabs::Tabs;

/// The settings from the command line.
#[derive(Clone)]
pub struct Settings {
    /// The connection settings, with the credentials that are used until a user logs in.
    pub access: doctor::gather::Access,
    /// The timeout of each request to the cluster.
    pub patience: Duration,
    /// Whether to reject all modifying calls.
    pub read_only: bool,
    /// Whether every user must log in. If true, the credentials from the command line are not used. Set this if other
    /// machines can reach the page.
    pub asks_who: bool,
    /// `etcdctl` and its connection flags, for the commands that the page shows.
    pub command: Vec<String>,
    /// Returns a hint for an error message, if there is one.
    pub advise: fn(&str) -> Option<&'static str>,
}

pub struct Console {
    settings: Arc<Settings>,
    sessions: Sessions,
    tabs: Tabs,
    name: Option<String>,
    archive: Option<ArchiveSearch>,
}

impl Console {
    /// Creates the console. The cluster does not have to be reachable yet.
    pub fn new(settings: Settings) -> Self {
        let settings = Arc::new(settings);
        Self {
            sessions: Sessions::new(settings.clone()),
            settings,
            tabs: Tabs::default(),
            name: None,
            archive: None,
        }
    }

    /// Lets users with the root role search a backup archive.
    #[must_use]
    pub fn with_archive(self, settings: ArchiveSettings) -> Self {
        Self { archive: Some(ArchiveSearch::new(settings)), ..self }
    }

    /// Returns a task that finds the other members, in case the given endpoints fail before a page is opened.
    pub fn discover(&self) -> impl Future<Output = ()> + Send + use<> {
        let (settings, endpoints) = (self.settings.clone(), self.sessions.endpoints.clone());
        async move {
            if !settings.asks_who {
                endpoints.observe(&settings.access.options.credentials).await;
            }
        }
    }

    /// Sets the name that the page shows for the cluster. If `name` is blank, the name is derived from the member
    /// names.
    #[must_use]
    pub fn named(self, name: &str) -> Self {
        Self { name: Some(name.trim().to_owned()).filter(|name| !name.is_empty()), ..self }
    }
}

static FILES: &[File] = web::files![
    "access.js",
    "archive.js",
    "backups.js",
    "browse.js",
    "bytes.js",
    "changes.js",
    "cluster.js",
    "command.js",
    "console.css",
    "console.js",
    "differences.js",
    "doctor.js",
    "editor.js",
    "formats.js",
    "history.js",
    "index.html",
    "key-views.js",
    "key.js",
    "leases.js",
    "live.js",
    "names.js",
    "outage.js",
    "overview.js",
    "proposals.js",
    "quorum.js",
    "scan.js",
    "search.js",
    "session.js",
    "space.js",
    "spans.js",
    "top.js",
    "traffic.js",
    "tree.js",
    "value.js",
    "verdict.js",
];

impl Page for Console {
    fn files(&self) -> Vec<File> {
        FILES.to_vec()
    }

    async fn call(&self, caller: &Caller, name: &str, input: Value) -> Result<Value, Refusal> {
        calls::call(self, caller, name, input).await
    }

    fn events(&self, caller: &Caller) -> mpsc::Receiver<Event> {
        self.tabs.open(caller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_are_served_and_the_page_is_small() {
        let names = |files: &[File]| files.iter().map(|file| file.name.to_owned()).collect::<Vec<_>>();
        let known: Vec<String> = [names(FILES), names(web::BASE)].concat();
        let folders = [
            concat!(env!("CARGO_MANIFEST_DIR"), "/page"),
            concat!(env!("CARGO_MANIFEST_DIR"), "/../web/page"),
        ];
        for entry in folders.into_iter().flat_map(|folder| std::fs::read_dir(folder).unwrap()) {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let is_for_the_checker = name.ends_with(".d.ts");
            assert!(is_for_the_checker || known.contains(&name), "{name} is not served: add it to the list");
        }
        let bytes: usize = FILES.iter().chain(web::BASE).map(|file| file.bytes.len()).sum();
        assert!(bytes < 300_000, "the page has {bytes} bytes");
    }
}
