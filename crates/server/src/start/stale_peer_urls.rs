//! Finds a stored peer URL that the member no longer advertises.
//!
//! `--initial-advertise-peer-urls` is stored at the first start, and ignored afterwards. Peers notice a dead URL at once. A
//! single member does not, until `member add` passes that URL to a new voter, which cannot join and so ends the quorum.

use membership::{Cluster, Member};
use types::MemberId;

use crate::log;

/// The label of `retcd_ignored_setting_info`. It has no dashes, unlike a flag that a configuration file overrides.
pub(crate) const SETTING: &str = "initial-advertise-peer-urls";
/// A restart may omit the flag, so its default says nothing about the member's address.
const DEFAULT_URL: &str = "http://localhost:2380";

/// Returns the stored peer URLs of the member `own` if it advertises none of them, and no other member has run.
pub(crate) fn find(cluster: &Cluster, own: MemberId, advertised: &[String]) -> Option<Vec<String>> {
    let stored = &cluster.member(own)?.peer_urls;
    is_stale(cluster.members().filter(|member| member.id != own), stored, advertised).then(|| stored.clone())
}

fn is_stale<'a>(
    mut others: impl Iterator<Item = &'a Member>,
    stored: &[String],
    advertised: &[String],
) -> bool {
    others.all(|other| other.attributes.client_urls.is_empty())
        && advertised != [DEFAULT_URL]
        && !stored.iter().any(|url| advertised.contains(url))
}

pub(super) fn warn(cluster: &Cluster, own: MemberId, advertised: &[String]) {
    let Some(stored) = find(cluster, own, advertised) else { return };

    let command = format!("etcdctl member update {own} --peer-urls={}", advertised.join(","));
    log::warn!(
        "--initial-advertise-peer-urls is ignored after the first start, and differs from the stored peer URLs. If this \
         member is no longer reachable at the stored ones, update them before you add a member",
        "stored-peer-urls" => &stored, "command" => command);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_stale_if_it_is_neither_advertised_nor_used_by_a_peer() {
        let check = |others: &[&Member], stored: &str, advertised: &str| {
            let list = |urls: &str| urls.split(',').map(str::to_owned).collect::<Vec<_>>();
            is_stale(others.iter().copied(), &list(stored), &list(advertised))
        };
        let added = Member::new(MemberId(2), Vec::new());
        let mut started = added.clone();
        started.attributes.client_urls.push("http://b:2379".to_owned());

        assert!(check(&[], "http://10.9.0.1:2380", "http://10.9.0.11:2380"));
        assert!(check(&[], DEFAULT_URL, "http://a:2380"));
        assert!(check(&[&added], "http://a:2380", "https://a:2380"));
        assert!(!check(&[], "http://a:2380", DEFAULT_URL));
        assert!(!check(&[], "http://a:2380,http://old:2380", "http://a:2380,http://new:2380"));
        assert!(!check(&[&started], "http://old:2380", "http://new:2380"));
    }
}
