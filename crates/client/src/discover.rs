//! Endpoint discovery through DNS SRV records (`--discovery-srv`).
//!
//! Two services are queried: `_etcd-client-ssl._tcp` (HTTPS) and `_etcd-client._tcp` (HTTP). An optional service name
//! is appended with a dash, as in `_etcd-client-name._tcp`. Discovery succeeds if either query does.
//!
//! **Source**: etcd `client/pkg/srv/srv.go`.

use dns::Srv;

/// The error returned when both SRV queries fail.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("dns lookup errors: {secure} and {plain}")]
pub struct DiscoverError {
    /// The error of the query for HTTPS endpoints.
    pub secure: String,
    /// The error of the query for HTTP endpoints.
    pub plain: String,
}

/// Looks up the client endpoints of a domain in its DNS SRV records. `service_name` can be empty.
///
/// # Errors
/// Fails if the queries for both HTTPS and HTTP endpoints fail.
pub async fn discover(domain: &str, service_name: &str) -> Result<Vec<String>, DiscoverError> {
    let found = discover_records(domain, service_name).await?;
    Ok(found.into_iter().map(|(url, _)| url).collect())
}

/// Like [`discover`], but also returns the SRV record of each endpoint.
///
/// # Errors
/// Fails if the queries for both HTTPS and HTTP endpoints fail.
pub async fn discover_records(domain: &str, service_name: &str) -> Result<Vec<(String, Srv)>, DiscoverError> {
    let suffix = if service_name.is_empty() { String::new() } else { format!("-{service_name}") };
    let secure = look_up(&format!("_etcd-client-ssl{suffix}._tcp.{domain}")).await;
    let plain = look_up(&format!("_etcd-client{suffix}._tcp.{domain}")).await;
    merge(secure, plain)
}

/// Combines the results of both queries. HTTPS endpoints come first, and each group is sorted by priority and then by
/// descending weight.
fn merge(
    secure: Result<Vec<Srv>, String>,
    plain: Result<Vec<Srv>, String>,
) -> Result<Vec<(String, Srv)>, DiscoverError> {
    if let (Err(secure), Err(plain)) = (&secure, &plain) {
        return Err(DiscoverError { secure: secure.clone(), plain: plain.clone() });
    }
    let mut found = Vec::new();
    for (scheme, records) in [("https", secure), ("http", plain)] {
        let mut records = records.unwrap_or_default();
        records.sort_by_key(|record| (record.priority, u16::MAX - record.weight));
        found.extend(
            records
                .into_iter()
                .map(|record| (format!("{scheme}://{}:{}", record.target, record.port), record)),
        );
    }
    Ok(found)
}

async fn look_up(name: &str) -> Result<Vec<Srv>, String> {
    if !crate::platform::HAS_RESOLV_CONF {
        return Err("SRV discovery is not supported on this system".to_owned());
    }
    dns::srv(name).await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_answer_is_enough() {
        let target =
            |priority, weight, host: &str| Srv { priority, weight, target: host.to_owned(), port: 2379 };
        let several = vec![target(2, 9, "c."), target(1, 1, "b."), target(1, 5, "a.")];
        let urls = |found: Vec<(String, Srv)>| found.into_iter().map(|(url, _)| url).collect::<Vec<_>>();
        let endpoints = merge(Err("no".into()), Ok(several.clone())).unwrap();
        assert_eq!(urls(endpoints), ["http://a.:2379", "http://b.:2379", "http://c.:2379"]);
        let both = urls(merge(Ok(vec![target(0, 0, "s.")]), Ok(several)).unwrap());
        assert_eq!((both.len(), both[0].as_str()), (4, "https://s.:2379"));
        let neither = merge(Err("one".into()), Err("other".into())).unwrap_err();
        assert_eq!(neither.to_string(), "dns lookup errors: one and other");
    }
}
