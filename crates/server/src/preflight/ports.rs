//! Checks that the listen addresses can be bound once the running member has stopped. No listener is opened.
//!
//! A port of the running member is assumed to become free on every address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use membership::Member;

use super::{Report, files, process};
use crate::config::Config;
use crate::config::url::Url;
use crate::listen;
use crate::listeners::{check_descriptor_limit, check_distinct_urls};
use crate::start::lock_holder::holder_of;

pub(super) fn check(config: &Config, report: &mut Report) {
    if let Err(error) = check_distinct_urls(config).and(check_descriptor_limit()) {
        report.block(error.to_string());
    }

    let released = released_ports(&config.backend_path());
    let lists = [
        &config.listen_peer_urls,
        &config.listen_client_urls,
        &config.listen_client_http_urls,
        &config.listen_metrics_urls,
    ];
    let mut planned: Vec<SocketAddr> = Vec::new();

    for urls in lists {
        for url in urls.iter().filter(|url| url.is_unix()) {
            check_socket_file(Path::new(&format!("{}{}", url.host(), url.path())), report);
        }

        // One list may name an address with both `http` and `https`.
        let hosts: BTreeSet<_> = urls.iter().filter(|url| !url.is_unix()).map(Url::host).collect();
        for host in hosts {
            match listen::probe(host) {
                Err(error) => report.block(format!(
                    "cannot listen on {host}: {}. Check the --listen-* flags",
                    types::os_reason(&error)
                )),
                Ok((address, _)) if address.port() == 0 => {}
                Ok((address, _)) if planned.iter().any(|other| overlap(address, *other)) => {
                    report.block(format!("the --listen-* flags use {host} twice"));
                }
                Ok((address, is_taken)) => {
                    planned.push(address);
                    if is_taken {
                        check_released(address, released.as_ref(), report);
                    }
                }
            }
        }
    }
}

/// Warns if no listener has the port that the peers connect to. This is no blocker, because the port may be forwarded.
pub(super) fn check_advertised(config: &Config, own: &Member, report: &mut Report) {
    let mut advertised = own.peer_urls.iter().filter_map(|url| Url::parse(url).ok());
    let is_served = |url: Url| {
        config
            .listen_peer_urls
            .iter()
            .any(|listened| (listened.is_tls(), listened.port()) == (url.is_tls(), url.port()))
    };
    if !advertised.any(is_served) {
        report.warn(format!(
            "peers connect to {}, but --listen-peer-urls has another scheme or port",
            own.peer_urls.join(",")
        ));
    }
}

/// Returns the ports that become free when the member stops, or `None` if it belongs to another user.
fn released_ports(database: &Path) -> Option<BTreeSet<u16>> {
    // The table of locks alone is not reliable: a reader can miss a line while other processes release locks.
    let users = process::users_of(database);
    let is_hidden = users.is_empty() && holder_of(database).is_some();
    (!is_hidden).then(|| users.into_iter().filter_map(process::listening_ports).flatten().collect())
}

fn check_socket_file(path: &Path, report: &mut Report) {
    match std::os::unix::net::SocketAddr::from_pathname(path) {
        Err(error) => report.block(format!("cannot listen on {}: {error}", path.display())),
        Ok(_) if path.is_dir() => {
            report.block(format!("cannot listen on {}: it is a directory", path.display()))
        }
        // A start replaces an existing socket, so it must be able to create a file beside it.
        Ok(_) => files::check_writable(&path.with_added_extension("new"), report),
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port()
        && (one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified())
}

fn check_released(address: SocketAddr, released: Option<&BTreeSet<u16>>, report: &mut Report) {
    match released.filter(|_| cfg!(target_os = "linux")) {
        Some(ports) if ports.contains(&address.port()) => {}
        Some(_) => report.block(format!(
            "{address} is in use, but not by a member on this data directory. Check --data-dir and the --listen-* flags. If \
             the member runs in another container, run preflight on the host or in that container"
        )),
        None => report.not_checked(format!("Whether the process that listens on {address} is this member.")),
    }
}
