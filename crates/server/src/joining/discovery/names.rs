//! Discovers the initial members of a cluster from DNS SRV records (`--discovery-srv`).
//!
//! ```text
//! _etcd-server-ssl._tcp.<domain>     members with https peer URLs
//! _etcd-server._tcp.<domain>         members with http peer URLs
//! ```
//!
//! `--discovery-srv-name x` appends `-x` to the service names. Both services are queried and the results are merged;
//! one of them is enough. A record that resolves to an advertised peer URL of this member gets this member's name. The
//! others are named 0, 1 and so on, which is harmless because member IDs do not depend on names.
//!
//! **Source**: etcd `client/pkg/srv/srv.go`, `server/embed/config.go`.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use gotext::quote;
use membership::InitialCluster;

use crate::config::Config;
use crate::listen;
use crate::log::{self, Field};

/// The reason why DNS discovery failed.
#[derive(Debug, thiserror::Error)]
pub enum NamesError {
    /// Neither service has usable records.
    #[error("error setting up initial cluster: {0}")]
    Lookup(String),
    /// No record points to this member.
    #[error("error setting up initial cluster: cannot find local etcd member {} in SRV records", quote(.0))]
    NotAmong(String),
    /// A record does not form a valid URL.
    #[error("error setting up initial cluster: {0}")]
    Url(#[from] membership::UrlError),
}

/// A DNS resolver, which tests replace.
trait Resolver {
    /// Returns the SRV records of a service.
    fn servers(&self, name: &str) -> Result<Vec<dns::Srv>, String>;
    /// Resolves `host:port`, preferring an IPv4 address.
    fn address(&self, host_port: &str) -> io::Result<SocketAddr>;
}

/// The system's resolver.
struct System(tokio::runtime::Runtime);

impl Resolver for System {
    fn servers(&self, name: &str) -> Result<Vec<dns::Srv>, String> {
        self.0.block_on(dns::srv(name)).map_err(|error| error.to_string())
    }

    fn address(&self, host_port: &str) -> io::Result<SocketAddr> {
        let found = listen::choose(host_port.to_socket_addrs()?);
        found.ok_or_else(|| io::Error::other(format!("lookup {host_port}: no such host")))
    }
}

/// Looks up the initial cluster in DNS.
///
/// # Errors
/// No members were found, or this member is not among them.
pub fn initial_cluster(config: &Config) -> Result<InitialCluster, NamesError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| NamesError::Lookup(error.to_string()))?;
    ask(config, &System(runtime))
}

fn ask(config: &Config, resolver: &impl Resolver) -> Result<InitialCluster, NamesError> {
    let mut members = Vec::new();
    let mut errors = Vec::new();
    let suffix = match config.discovery_srv_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let full_name = format!("{service}{suffix}");
        let found = members_of(config, resolver, scheme, &full_name);
        let error = match found {
            Ok(found) => {
                members.extend(found);
                None
            }
            Err(error) => {
                errors.push(error.clone());
                Some(error)
            }
        };
        let mut fields: Vec<Field<'_>> = vec![
            ("service-scheme", scheme.into()),
            ("service-name", full_name.into()),
            ("server-name", (&config.name).into()),
            ("discovery-srv", (&config.discovery_srv).into()),
            ("advertise-peer-urls", (&config.advertise_peer_urls).into()),
            ("found-cluster", (&members).into()),
        ];
        fields.extend(error.map(|error| ("error", error.into())));
        log::info(&format!("get cluster for {service} SRV"), &fields);
    }
    if !errors.is_empty() {
        log::warn!("failed to resolve during SRV discovery", "error" => errors.join("\n"));
    }
    if members.is_empty() {
        return Err(NamesError::Lookup(errors.join("\n")));
    }
    for member in &members {
        log::info!("got bootstrap from DNS for etcd-server", "node" => member);
    }
    let cluster = InitialCluster::parse(&members.join(","))?;
    match cluster.urls(&config.name) {
        Some(_) => Ok(cluster),
        None => Err(NamesError::NotAmong(config.name.clone())),
    }
}

/// Returns `name=url` for each server of a service.
fn members_of(
    config: &Config,
    resolver: &impl Resolver,
    scheme: &str,
    service: &str,
) -> Result<Vec<String>, String> {
    let mut own = HashMap::new();
    for url in &config.advertise_peer_urls {
        let address = resolver.address(url.host()).map_err(|error| types::os_reason(&error))?;
        own.insert(address, url);
    }
    let asked = |error| format!("error querying DNS SRV records for _{service} {error}");
    let servers = resolver.servers(&format!("_{service}._tcp.{}", config.discovery_srv)).map_err(asked)?;
    let (mut members, mut unnamed, mut last_error) = (Vec::new(), 0_u32, None);
    for server in servers {
        // The target ends with a dot, which stops the resolver from appending a search domain. Not every hosts file
        // lists that spelling, so also try the name without the dot.
        let host = server.target.strip_suffix('.').unwrap_or(&server.target);
        let spellings = [server.target.as_str(), host].map(|name| host_port(name, server.port));
        let found = resolver.address(&spellings[0]);
        let address = match found.or_else(|error| resolver.address(&spellings[1]).map_err(|_| error)) {
            Ok(address) => address,
            Err(error) => {
                last_error = Some(types::os_reason(&error));
                continue;
            }
        };
        let url = format!("{scheme}://{}", host_port(host, server.port));
        let name = match own.get(&address) {
            Some(expected) if expected.scheme() != scheme => {
                last_error = Some(format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {expected}"
                ));
                continue;
            }
            Some(_) => config.name.clone(),
            None => {
                // Skip a number that is this member's name, or the two would merge into one member.
                unnamed += if unnamed.to_string() == config.name { 2 } else { 1 };
                (unnamed - 1).to_string()
            }
        };
        members.push(format!("{name}={url}"));
    }
    match last_error {
        Some(error) if members.is_empty() => Err(asked(error)),
        _ => Ok(members),
    }
}

fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use dns::Srv;

    use super::*;
    use crate::config::url::Url;

    /// A resolver with fixed records. `m<n>.` resolves to 10.0.0.n.
    struct Fixed(Vec<(&'static str, Vec<&'static str>)>);

    impl Resolver for Fixed {
        fn servers(&self, name: &str) -> Result<Vec<Srv>, String> {
            let found = self.0.iter().find(|(listed, _)| *listed == name);
            let (_, targets) = found.ok_or_else(|| format!("lookup {name}: no such host"))?;
            let server = |target: &&str| Srv { priority: 0, weight: 0, port: 2380, target: (*target).into() };
            Ok(targets.iter().map(server).collect())
        }

        fn address(&self, host_port: &str) -> io::Result<SocketAddr> {
            let (host, port) = host_port.rsplit_once(':').unwrap();
            let number =
                host.trim_end_matches('.').strip_prefix('m').and_then(|rest| rest.parse::<u8>().ok());
            let number = number.ok_or_else(|| io::Error::other(format!("lookup {host}: no such host")))?;
            Ok(([10, 0, 0, number], port.parse().unwrap()).into())
        }
    }

    fn check(records: &[(&'static str, &[&'static str])], own: &str, expected: &str) {
        let resolver = Fixed(records.iter().map(|(name, targets)| (*name, targets.to_vec())).collect());
        let (scheme, host) = own.split_once("://").unwrap();
        let config = Config {
            name: "own".to_owned(),
            discovery_srv: "example.org".to_owned(),
            discovery_srv_name: if records.iter().any(|(name, _)| name.contains("-x.")) { "x" } else { "" }
                .to_owned(),
            advertise_peer_urls: vec![Url::from_parts(scheme, host)],
            ..Config::default()
        };
        let found = ask(&config, &resolver).map_or_else(|error| error.to_string(), |found| found.to_string());
        assert_eq!(found, expected);
    }

    const PLAIN: &str = "_etcd-server._tcp.example.org";
    const SECURE: &str = "_etcd-server-ssl._tcp.example.org";

    #[test]
    fn the_own_record_gets_the_own_name() {
        check(
            &[(PLAIN, &["m1.", "m2.", "m3."])],
            "http://m2:2380",
            "0=http://m1:2380,1=http://m3:2380,own=http://m2:2380",
        );
        check(&[(SECURE, &["m1.", "m2."])], "https://m1:2380", "0=https://m2:2380,own=https://m1:2380");
        check(&[("_etcd-server-x._tcp.example.org", &["m1."])], "http://m1:2380", "own=http://m1:2380");
    }

    #[test]
    fn both_services_are_put_together() {
        let both: [(&str, &[&str]); 2] = [(PLAIN, &["m1.", "m2."]), (SECURE, &["m3."])];
        check(&both, "http://m2:2380", "0=http://m1:2380,0=https://m3:2380,own=http://m2:2380");
    }

    #[test]
    fn errors_name_the_failed_lookup() {
        let failed = "error setting up initial cluster: error querying DNS SRV records for _etcd-server-ssl lookup \
                      _etcd-server-ssl._tcp.example.org: no such host\nerror querying DNS SRV records for ";
        let no_records = "_etcd-server lookup _etcd-server._tcp.example.org: no such host";
        check(&[], "http://m1:2380", &format!("{failed}{no_records}"));
        check(
            &[(PLAIN, &["q."])],
            "http://m1:2380",
            &format!("{failed}_etcd-server lookup q.: no such host"),
        );
        let mismatch = "_etcd-server bootstrap at http://m1:2380 from DNS for etcd-server has scheme mismatch with \
                        expected peer https://m1:2380";
        check(&[(PLAIN, &["m1."])], "https://m1:2380", &format!("{failed}{mismatch}"));
        check(
            &[(PLAIN, &["m1.", "m2."])],
            "http://m3:2380",
            "error setting up initial cluster: cannot find local etcd member \"own\" in SRV records",
        );
        // A record that does not resolve does not invalidate the others.
        check(&[(PLAIN, &["m1.", "q."])], "http://m1:2380", "own=http://m1:2380");
    }

    #[test]
    fn no_other_member_gets_a_numeric_name_of_this_member() {
        let resolver = Fixed(vec![(PLAIN, vec!["m1.", "m2.", "m3."])]);
        for name in ["0", "1", "2"] {
            let config = Config {
                name: name.to_owned(),
                discovery_srv: "example.org".to_owned(),
                advertise_peer_urls: vec![Url::from_parts("http", "m2:2380")],
                ..Config::default()
            };
            assert_eq!(ask(&config, &resolver).unwrap().len(), 3, "{name}");
        }
    }
}
