//! Notices that a member listens with TLS while its peers connect without it, or the reverse. Peers use the URL in the
//! member list, which flags do not change.

use membership::Member;

use crate::config::Config;
use crate::config::url::Url;
use crate::log;

/// Returns a stored peer URL, if the flags contradict the schemes of all of them.
pub(super) fn mismatch<'a>(config: &Config, stored: &'a [String]) -> Option<&'a String> {
    let is_contradicted = |stored: Url| {
        let has_scheme = |urls: &[Url]| urls.iter().any(|url| url.is_tls() == stored.is_tls());
        // A proxy on another port may add or remove TLS.
        let may_be_proxy = has_scheme(&config.advertise_peer_urls)
            && config.listen_peer_urls.iter().all(|url| url.port() != stored.port());
        !has_scheme(&config.listen_peer_urls) && !may_be_proxy
    };

    stored.first().filter(|_| stored.iter().all(|url| Url::parse(url).is_ok_and(is_contradicted)))
}

pub(crate) fn warn(config: &Config, own: &Member) {
    if let Some(stored) = mismatch(config, &own.peer_urls) {
        log::warn!(
            "the stored peer URL has another scheme than --listen-peer-urls, so other members cannot connect",
            "stored-peer-url" => stored,
            "listen-peer-urls" => &config.listen_peer_urls,
            "advice" => format!(
                "flags do not change the stored URL. If the cluster has a quorum, run `etcdctl member update {} --peer-urls \
                 URL`. Otherwise restart the members with their previous scheme, and then change one at a time. No restore \
                 is needed",
                own.id
            )
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_listener_or_a_proxy_is_no_mismatch() {
        for (stored, listen, advertise, expected) in [
            ("http://a:1", "https://a:1", "https://a:1", true),
            ("https://a:1", "http://a:1", "http://a:1", true),
            ("http://a:1", "https://a:1", "http://a:1", true),
            ("https://a:1", "https://a:1", "http://localhost:2380", false),
            ("http://a:1", "http://a:1,https://a:2", "https://a:2", false),
            ("https://a:1", "http://a:2", "https://a:1", false),
        ] {
            let config = Config {
                listen_peer_urls: Url::parse_list(listen).unwrap(),
                advertise_peer_urls: Url::parse_list(advertise).unwrap(),
                ..Config::default()
            };

            assert_eq!(
                mismatch(&config, &[stored.to_owned()]).is_some(),
                expected,
                "{stored} {listen} {advertise}"
            );
        }
    }
}
