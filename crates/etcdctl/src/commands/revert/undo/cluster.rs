//! The cluster that a search or an undo is about.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use client::proto::etcdserverpb as pb;
use client::proto::mvccpb::KeyValue;
use history::{Findings, Revisions, Scope, Selection, Selector};

use crate::commands::revert::{failed, live};
use crate::failure::Failure;
use crate::session::Settings;

/// The first look for a deletion that is under way must neither delay the snapshot nor load the member.
const FIRST_LOOK_TIMEOUT: Duration = Duration::from_secs(2);
const SAMPLE_KEYS: usize = 500;

pub struct Cluster {
    pub settings: Settings,
    client: Client,
    /// A key that the user may read.
    readable: Bytes,
    has_warned: Cell<bool>,
}

impl Cluster {
    pub fn new(settings: Settings, client: Client, selection: &Selection) -> Self {
        settings.report_connectivity(&client);
        let readable = selection.0[0].ranges().swap_remove(0).0;
        Self { settings, client, readable, has_warned: Cell::new(false) }
    }

    /// Returns a client for a step that may take long.
    pub fn client(&self) -> Client {
        if self.settings.explicit_timeout {
            self.settings.limited(&self.client)
        } else {
            self.client.without_timeout()
        }
    }

    pub async fn header(&self) -> Result<pb::ResponseHeader, Failure> {
        self.header_from(&self.client).await
    }

    pub async fn is_compacted(&self) -> Result<bool, Failure> {
        self.has_compacted(1).await
    }

    /// Returns the oldest of the revisions that the cluster can still read. It must have the last one.
    pub async fn oldest_of(&self, Revisions { mut first, mut last }: Revisions) -> Result<i64, Failure> {
        // Usually it has them all.
        let mut tried = first;
        while first < last {
            if self.has_compacted(tried).await? {
                first = tried + 1;
            } else {
                last = tried;
            }
            tried = first.midpoint(last);
        }
        Ok(last)
    }

    /// Returns whether the cluster cannot read at `revision`.
    pub async fn has_compacted(&self, revision: i64) -> Result<bool, Failure> {
        let request = pb::RangeRequest { count_only: true, revision, ..client::Op::get(&self.readable) };
        Ok(live::unless_compacted(self.settings.limited(&self.client).call(request).await)?.is_none())
    }

    /// Makes a linearizable read, after which the member has applied every acknowledged write.
    pub async fn header_from(&self, client: &Client) -> Result<pb::ResponseHeader, Failure> {
        let request = pb::RangeRequest { count_only: true, ..client::Op::get(&self.readable) };
        Ok(self.settings.limited(client).call(request).await?.header.unwrap_or_default())
    }

    /// Warns at once if a sample shows a deletion that is under way. The search finds all others.
    pub async fn look_for_deletion_under_way(&self, scope: &Scope) {
        let (client, mut scope) = (self.client(), scope.clone());
        let look = async {
            live::find_roots(&client, &mut scope).await?;
            let most_urgent = Scope { selection: most_urgent(&scope), ..scope.clone() };
            for scope in [most_urgent, scope] {
                let mut keys = live::sample(&client, &scope, SAMPLE_KEYS).await?;
                keys.retain(|key, kv| scope.is_terminating(kv) && !scope.is_any_of(key, &["pods"]));
                self.warn_if_under_way(history::under_way_warning(&scope, keys.keys()));
            }
            Ok::<_, Failure>(())
        };
        // The later steps report any error.
        let _ = tokio::time::timeout(FIRST_LOOK_TIMEOUT, look).await;
    }

    pub fn warn_if_under_way(&self, warning: Option<String>) {
        if let Some(warning) = warning
            && !self.has_warned.replace(true)
        {
            eprintln!("{warning}");
        }
    }

    /// Fails if what the cluster still knows differs from the sources. A restore can keep all IDs, and then uses revisions a
    /// second time. `old` are the values that an undo would write, each with a revision at which it was current.
    pub async fn require_same_history(
        &self,
        findings: &Findings,
        old: &[(&KeyValue, i64)],
    ) -> Result<(), Failure> {
        if findings.is_current || self.agrees_with(findings, old).await? {
            return Ok(());
        }
        Err(failed(
            "the sources have another history than the cluster, which was probably restored since: check --archive, --timeline \
             and --snapshot",
        ))
    }

    async fn agrees_with(&self, findings: &Findings, old: &[(&KeyValue, i64)]) -> Result<bool, Failure> {
        let (client, journal) = (self.client(), &findings.journal);
        let end = journal.revisions().last;
        if self.header().await?.revision < end {
            return Ok(false);
        }

        let wanted = Vec::from_iter(old.iter().map(|(kv, revision)| (kv.key.clone(), *revision)));
        if let Some(found) = live::unless_compacted(live::get_at(&client, &wanted).await)?
            && found.iter().zip(old).any(|(found, (kv, _))| found.as_ref() != Some(*kv))
        {
            return Ok(false);
        }

        let mut now = live::sample(&client, &findings.deletions.scope, SAMPLE_KEYS).await?;
        now.extend(live::get_all(&client, old.iter().map(|(kv, _)| &kv.key), 0).await?);
        for survivor in now.values().filter(|kv| kv.create_revision <= end) {
            let agrees =
                journal.last_value(&survivor.key)?.is_some_and(|then| match survivor.mod_revision > end {
                    true => then.create_revision == survivor.create_revision,
                    false => then == *survivor,
                });
            if !agrees {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the selected Namespaces and volumes, which need few requests.
fn most_urgent(scope: &Scope) -> Selection {
    let mut urgent = Vec::new();
    for root in scope.roots.iter() {
        let folders = ["namespaces", "persistentvolumes", "persistentvolumeclaims"]
            .map(|resource| format!("{root}{resource}/"));
        for selector in &scope.selection.0 {
            if let Selector::Namespace(name) = selector {
                urgent.push(Selector::Single([folders[0].as_bytes(), name].concat().into()));
            }
        }
        urgent.extend(
            folders.map(Bytes::from).into_iter().filter(|folder| scope.selects(folder)).map(Selector::Prefix),
        );
    }
    Selection(urgent)
}
