//! Gives a new member the others' `allowed-cn` and `allowed-hostname`, so that it is no way around them.
//!
//! If all other members have such a list, the new one accepts the names that any of them accepts. It also accepts every
//! member as a peer, because a member's list need not name the member itself.

use std::collections::BTreeSet;

use config::Config;
use gotext::quote;

use super::members::{CONFIG_FILE, Cluster, Member};
use super::others::Others;

/// A setting that lists the names that a certificate must have one of.
pub struct AllowList {
    pub block: &'static str,
    pub key: &'static str,
    names: fn(&Config) -> &[String],
    holder: Holder,
}

/// Whose certificate is checked, and by which name.
enum Holder {
    Client,
    PeerByCommonName,
    PeerByHost,
}

pub const ALLOW_LISTS: [AllowList; 4] = [
    AllowList {
        block: "client-transport-security",
        key: "allowed-cn",
        names: |config| &config.client_tls.allowed_cns,
        holder: Holder::Client,
    },
    AllowList {
        block: "client-transport-security",
        key: "allowed-hostname",
        names: |config| &config.client_tls.allowed_hostnames,
        holder: Holder::Client,
    },
    AllowList {
        block: "peer-transport-security",
        key: "allowed-cn",
        names: |config| &config.peer_tls.allowed_cns,
        holder: Holder::PeerByCommonName,
    },
    AllowList {
        block: "peer-transport-security",
        key: "allowed-hostname",
        names: |config| &config.peer_tls.allowed_hostnames,
        holder: Holder::PeerByHost,
    },
];

impl AllowList {
    /// Returns the line for the new member's block, unless another member has no such list.
    pub fn line(&self, others: &Others, cluster: &Cluster) -> Option<String> {
        let lists: Vec<_> = others.configs().map(|(_, config)| (self.names)(config)).collect();
        if lists.is_empty() || lists.iter().any(|list| list.is_empty()) {
            return None;
        }

        let mut names = lists.concat();
        for member in &cluster.members {
            let missing = self.missing_name(&names, cluster, member);
            names.extend(missing);
        }

        let names: Vec<_> = BTreeSet::from_iter(names).into_iter().map(quote).collect();
        Some(format!("  {}: [{}]\n", self.key, names.join(", ")))
    }

    /// Returns advice if other members would reject `new` as a peer.
    pub fn advice(&self, others: &Others, cluster: &Cluster, new: &Member) -> Option<String> {
        let rejections = others.configs().filter_map(|(other, config)| {
            let names = Some((self.names)(config)).filter(|names| !names.is_empty())?;
            Some((other, self.missing_name(names, cluster, new)?))
        });
        let (rejecting, missing): (Vec<_>, Vec<_>) = rejections.unzip();

        Some(format!(
            "First add {} to {} under {} in the {CONFIG_FILE} of {}, and restart those members one at a time. Until \
             then, they reject the new member.\n",
            quote(missing.first()?),
            self.key,
            self.block,
            rejecting.join(", ")
        ))
    }

    /// Returns the name that must be added to `names` so that `member` is accepted as a peer.
    fn missing_name(&self, names: &[String], cluster: &Cluster, member: &Member) -> Option<String> {
        let (in_certificate, own) = match self.holder {
            Holder::Client => return None,
            Holder::PeerByCommonName => (vec![member.name.clone()], member.name.as_str()),
            Holder::PeerByHost => (cluster.hosts(member), member.first_host()?),
        };

        let is_accepted = in_certificate.iter().any(|name| names.contains(name));
        if is_accepted { None } else { Some(own.to_owned()) }
    }
}
