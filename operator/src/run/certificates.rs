//! Manages the certificates of a cluster with TLS.
//!
//! Members always mount a Secret that the operator writes, whatever the source of the certificates. The operator
//! therefore controls when members change their certificate and their trusted CAs, and can rotate a CA without
//! downtime. See [`crate::objects::ca`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::GroupVersionKind;
use kube::{Api, ResourceExt as _};
use serde_json::json;

use super::Failed;
use super::cluster::setup_problem;
use super::context::Operator;
use super::members::Link;
use super::secrets::{Missing, Then, api, issued, make_root_password, pem, problem, read_own, write};
use crate::api::{EtcdCluster, Issuer, Tls, names};
use crate::objects::ca::{Ca, CaBundle, Members, Trust};
use crate::objects::certificate::{Holder, Pair, Span, is_issued_by, is_valid_name, issue};
use crate::objects::{fingerprint, metadata};
use crate::plan::certificates::{StoredCertificate, is_ca_postdated, keeps_certificate};
use crate::plan::report::Problem;

/// The time allowed for the kubelets to update a changed Secret in all pods that mount it, including client pods.
const SPREAD: Duration = Duration::from_secs(120);

/// The TLS material of a cluster.
pub struct Material {
    /// The name of the Secret that members mount.
    pub secret: String,
    /// The fingerprint of the trusted CAs. Members must restart when it changes.
    pub trust: String,
    pub trusted: String,
    /// The operator's client certificate.
    pub own: Pair,
    /// Whether the certificate in `own` authenticates the operator as root.
    pub is_root: bool,
    /// A problem with the certificate source. Members keep their current certificates meanwhile.
    pub problem: Option<Problem>,
}

/// The source of certificates.
enum Source {
    /// A CA that the operator generated.
    Own(Ca),
    Given {
        members: Pair,
        clients: Option<Pair>,
        cas: CaBundle,
    },
}

impl Source {
    fn cas(&self) -> CaBundle {
        match self {
            Self::Own(ca) => CaBundle::read(&ca.signer.certificate),
            Self::Given { cas, .. } => cas.clone(),
        }
    }

    fn provided_pair(&self, holder: &Holder) -> Option<&Pair> {
        match (self, holder) {
            (Self::Given { members, .. }, Holder::Members { .. }) => Some(members),
            (Self::Given { clients, .. }, _) => clients.as_ref(),
            (Self::Own(_), _) => None,
        }
    }

    /// Returns a fingerprint that identifies the desired certificate for `holder`, or `None` if the source has none.
    fn certificate_fingerprint(&self, holder: &Holder) -> Option<String> {
        match self {
            Self::Own(ca) => {
                let parts = [ca.signer.certificate.as_bytes(), &holder.identity().into_bytes()];
                Some(fingerprint(&parts))
            }
            Self::Given { .. } => self
                .provided_pair(holder)
                .map(|pair| fingerprint(&[pair.certificate.as_bytes(), pair.key.as_bytes()])),
        }
    }

    /// Returns whether the operator must renew a certificate. It never renews those of a user or of cert-manager.
    fn needs_renewal(&self, certificate: &str, now: SystemTime) -> bool {
        matches!(self, Self::Own(_)) && Span::of(certificate).is_none_or(|span| span.needs_renewal(now))
    }

    fn issue_or_copy(
        &self,
        holder: &Holder,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<Option<Pair>, Missing> {
        match self {
            Self::Own(ca) => issue(&ca.signer, holder, now, lifetime).map(Some).map_err(generation_failed),
            Self::Given { .. } => Ok(self.provided_pair(holder).cloned()),
        }
    }
}

fn generation_failed(error: rcgen::Error) -> Missing {
    Missing::Failed(Failed::Other(format!("cannot generate a certificate: {error}")))
}

/// Returns the cluster's TLS material. If the operator manages the root password or the certificates, this first
/// creates or renews them as needed.
pub async fn prepare(operator: &Operator, cluster: &EtcdCluster) -> Result<Option<Material>, Missing> {
    let needs_password = cluster.spec.auth.as_ref().is_some_and(|auth| auth.root_secret.is_none());
    let password = if needs_password { make_root_password(operator, cluster).await } else { Ok(()) };
    let Some(tls) = &cluster.spec.tls else { return password.map(|()| None) };

    let synced = match password {
        Ok(()) => sync_from_source(operator, cluster, tls).await,
        Err(missing) => Err(missing),
    };
    let secret = names::member_secret(&cluster.name_any());
    let contents = read_own(operator, cluster, &secret).await?;
    let (source, problem) = match synced {
        Ok((source, problem)) => (Some(source), problem),
        // The members keep their certificates, and get new pods, while the source is unusable or a write is refused.
        Err(missing) if contents.is_some() => (None, Some(setup_problem(missing)?)),
        Err(missing) => return Err(missing),
    };
    let Some(contents) = contents else { return Ok(None) };

    let trust = Trust::read(&contents);
    let root_certificate = match &source {
        Some(Source::Own(ca)) if trust.covers(&CaBundle::read(&ca.signer.certificate)) => {
            Some(operator_certificate(operator, cluster, ca)?)
        }
        _ => None,
    };
    let part = |name: &str| contents.get(name).cloned().unwrap_or_default();
    let member_certificate = Pair { certificate: part("tls.crt"), key: part("tls.key") };

    let trusted = trust.given.text();
    Ok(Some(Material {
        secret,
        trust: fingerprint(&[trusted.as_bytes()]),
        trusted,
        is_root: root_certificate.is_some(),
        // If the operator has no client certificate of its own, it connects with the members' certificate, which
        // members always trust.
        own: root_certificate.unwrap_or(member_certificate),
        problem: problem.or_else(|| invalid_name(tls)),
    }))
}

/// Updates the Secrets, and returns the same as [`read_source`].
async fn sync_from_source(
    operator: &Operator,
    cluster: &EtcdCluster,
    tls: &Tls,
) -> Result<(Source, Option<Problem>), Missing> {
    let (source, problem) = read_source(operator, cluster, tls).await?;

    // Nothing is known about the members here, so a rotation can only begin, by adding the new CA to the trusted ones.
    // `advance` starts the later phases.
    sync_secrets(operator, cluster, &source, Members { trust: false, show: false }).await?;
    Ok((source, problem))
}

/// Returns the subject of the members' certificate. Invalid names are left out, because peers might reject it otherwise.
fn members_holder(operator: &Operator, cluster: &EtcdCluster) -> Holder {
    let namespace = cluster.namespace().unwrap_or_default();
    let mut holder = Holder::members(&cluster.name_any(), &namespace, &operator.settings.domain);

    if let (Holder::Members { hosts }, Some(tls)) = (&mut holder, &cluster.spec.tls) {
        hosts.extend(tls.extra_names.iter().filter(|name| is_valid_name(name)).cloned());
    }
    holder
}

fn invalid_name(tls: &Tls) -> Option<Problem> {
    let name = tls.extra_names.iter().find(|name| !is_valid_name(name))?;
    let message = format!(
        "The certificate lacks {name}, which is no DNS name or IP address. Next: correct tls.extraNames"
    );
    Some(Problem { reason: "CertificateNameInvalid", message })
}

/// Returns the operator's client certificate. Each operator process issues its own and never stores it in a Secret.
fn operator_certificate(operator: &Operator, cluster: &EtcdCluster, ca: &Ca) -> Result<Pair, Missing> {
    let (uid, now) = (cluster.uid().unwrap_or_default(), SystemTime::now());
    let mark = fingerprint(&[ca.signer.certificate.as_bytes()]);
    let is_good = |(made_from, pair): &(String, Pair)| {
        *made_from == mark && Span::of(&pair.certificate).is_some_and(|span| !span.needs_renewal(now))
    };
    if let Some((_, pair)) = operator.remember(&uid, |memory| memory.own.clone()).filter(is_good) {
        return Ok(pair);
    }
    let lifetime = operator.settings.certificate_lifetime;
    let pair = issue(&ca.signer, &Holder::Operator, now, lifetime).map_err(generation_failed)?;
    operator.remember(&uid, |memory| memory.own = Some((mark, pair.clone())));
    Ok(pair)
}

/// Returns the certificate source, and any problem with the client certificate.
async fn read_source(
    operator: &Operator,
    cluster: &EtcdCluster,
    tls: &Tls,
) -> Result<(Source, Option<Problem>), Missing> {
    if let Some(secret) = &tls.secret {
        let (members, cas) = read_provided_secret(operator, cluster, secret).await?;
        check_member_certificate(cluster, secret, &members, &cas)?;
        return Ok((Source::Given { members, clients: None, cas }, None));
    }
    let Some(issuer) = &tls.issuer else {
        return Ok((Source::Own(read_or_generate_ca(operator, cluster).await?), None));
    };
    apply_certificates(operator, cluster, issuer).await?;
    let name = cluster.name_any();
    let [for_members, for_clients] =
        [names::member_secret(&name), names::client_secret(&name)].map(|name| issued(&name));
    let waits = |missing: Missing, secret: &str| match missing {
        Missing::Problem(Problem { reason: "SecretMissing", .. }) => problem(
            "SecretMissing",
            format!(
                "cert-manager has not issued the Secret {secret} yet. Next: run `kubectl describe certificate {secret}` to see why"
            ),
        ),
        missing => missing,
    };
    let (members, cas) = read_provided_secret(operator, cluster, &for_members)
        .await
        .map_err(|missing| waits(missing, &for_members))?;
    check_member_certificate(cluster, &for_members, &members, &cas)?;
    let (clients, problem) = match read_provided_secret(operator, cluster, &for_clients).await {
        Ok((clients, _)) => (Some(clients), None),
        Err(missing) => match waits(missing, &for_clients) {
            Missing::Problem(problem) => (None, Some(problem)),
            failed => return Err(failed),
        },
    };
    Ok((Source::Given { members, clients, cas }, problem))
}

/// Reads a certificate, key and CA bundle from a Secret of the user or of cert-manager.
async fn read_provided_secret(
    operator: &Operator,
    cluster: &EtcdCluster,
    secret: &str,
) -> Result<(Pair, CaBundle), Missing> {
    let certificate = pem(operator, cluster, secret, "tls.crt").await?;
    let key = pem(operator, cluster, secret, "tls.key").await?;
    let cas = CaBundle::read(&pem(operator, cluster, secret, "ca.crt").await?);
    let wrong = |reason, text: &str| Err(problem(reason, format!("tls.crt of the Secret {secret} {text}")));
    let pair = Pair { certificate, key };
    match Span::of(&pair.certificate) {
        None => wrong("SecretInvalid", "is not a valid certificate"),
        Some(span) if span.until < SystemTime::now() => {
            wrong("CertificateExpired", "has expired. Next: renew it")
        }
        Some(_) if !pair.key_matches() => {
            wrong("SecretInvalid", "does not match its tls.key. Next: renew both")
        }
        Some(_) => Ok((pair, cas)),
    }
}

/// Checks that members would accept this certificate from each other. An invalid one must never reach them.
fn check_member_certificate(
    cluster: &EtcdCluster,
    secret: &str,
    pair: &Pair,
    cas: &CaBundle,
) -> Result<(), Missing> {
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let host = names::host(&name, &namespace, "member");
    if is_issued_by(&pair.certificate, &cas.text(), &host, SystemTime::now()) {
        return Ok(());
    }
    let text = format!(
        "tls.crt of the Secret {secret} is not valid for {}, or is not signed by a CA in its ca.crt. Next: renew it",
        names::host(&name, &namespace, "*")
    );
    Err(problem("SecretInvalid", text))
}

/// Applies the cert-manager Certificates for members and clients.
async fn apply_certificates(
    operator: &Operator,
    cluster: &EtcdCluster,
    issuer: &Issuer,
) -> Result<(), Missing> {
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("cert-manager.io", "v1", "Certificate"));
    let Holder::Members { hosts } = members_holder(operator, cluster) else {
        return Ok(());
    };
    let certificate = |secret: String, hosts: Vec<String>, usages: &[&str]| {
        json!({
            "apiVersion": "cert-manager.io/v1",
            "kind": "Certificate",
            "metadata": metadata(cluster, &secret),
            "spec": {
                "secretName": secret,
                "dnsNames": hosts,
                "usages": usages,
                "privateKey": {"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
                "issuerRef": {"name": issuer.name, "kind": format!("{:?}", issuer.kind), "group": "cert-manager.io"},
            },
        })
    };
    let (addresses, hosts): (Vec<_>, Vec<_>) =
        hosts.into_iter().partition(|host| host.parse::<IpAddr>().is_ok());
    let mut wanted = [
        certificate(
            issued(&names::member_secret(&name)),
            hosts,
            &["digital signature", "server auth", "client auth"],
        ),
        // cert-manager requires a DNS name, even for a client certificate. Use a name that is not a member's host name,
        // so that members do not accept this certificate from a peer.
        certificate(
            issued(&names::client_secret(&name)),
            vec![format!("client.{name}")],
            &["digital signature", "client auth"],
        ),
    ];
    if !addresses.is_empty() {
        wanted[0]["spec"]["ipAddresses"] = json!(addresses);
    }

    // Certificates are not watched, so apply them each minute in case they were changed or deleted.
    let minute = Timestamp::now().as_second() / 60;
    let mark = fingerprint(&[format!("{wanted:?} {minute}").as_bytes()]);
    let uid = cluster.uid().unwrap_or_default();
    if operator.remember(&uid, |memory| memory.requested == mark) {
        return Ok(());
    }
    let certificates: Api<DynamicObject> = Api::namespaced_with(operator.client.clone(), &namespace, &kind);
    for certificate in &wanted {
        let name = certificate["metadata"]["name"].as_str().unwrap_or_default();
        let parameters = PatchParams::apply(names::MANAGER).force();
        match certificates.patch(name, &parameters, &Patch::Apply(certificate)).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                let text = "The Certificate CRD of cert-manager is not installed. Next: install cert-manager";
                return Err(problem("SecretMissing", text.to_owned()));
            }
            // An outage of cert-manager's webhook must not keep the operator from restarting a member.
            Err(error) => {
                let text = format!("Applying the Certificate {name} failed: {}", Failed::from(error));
                return Err(problem("StepFailed", text));
            }
            Ok(_) => {}
        }
    }
    operator.remember(&uid, |memory| memory.requested = mark);
    Ok(())
}

/// Returns the CA rotation requests in the cluster's annotations, one per line.
fn rotation_requests(cluster: &EtcdCluster) -> String {
    let value = |name: &str| cluster.annotations().get(name).filter(|value| !value.is_empty());
    // The value of `retcd.io/renew-authority` is recorded without the annotation's name, because existing CA Secrets
    // store it that way.
    let original = value(names::RENEW_AUTHORITY).cloned();
    let alias = value(names::RENEW_CA).map(|value| format!("{}={value}", names::RENEW_CA));
    original.into_iter().chain(alias).collect::<Vec<_>>().join("\n")
}

async fn generate_ca(operator: &Operator, cluster: &EtcdCluster) -> Result<Ca, Missing> {
    // The timestamp distinguishes the CA from earlier ones.
    let name = format!("{} {}", super::log::name(cluster), Timestamp::now());
    let lifetime = operator.settings.ca_lifetime;
    let ca = Ca::new(&name, &rotation_requests(cluster), SystemTime::now(), lifetime)
        .map_err(generation_failed)?;
    let secret = names::ca_secret(&cluster.name_any());
    write(operator, cluster, (&secret, "Opaque", Then::Stays), ca.data()).await?;
    Ok(ca)
}

/// Returns the cluster's generated CA. If its Secret was deleted, a new CA is generated and rotated in as usual.
async fn read_or_generate_ca(operator: &Operator, cluster: &EtcdCluster) -> Result<Ca, Missing> {
    let secret = names::ca_secret(&cluster.name_any());
    let Some(contents) = read_own(operator, cluster, &secret).await? else {
        return generate_ca(operator, cluster).await;
    };
    let Some(ca) = Ca::read(&contents) else {
        let text = format!(
            "The Secret {secret} has no valid certificate and key. Next: delete it, and the operator generates a new CA"
        );
        return Err(problem("SecretInvalid", text));
    };

    let created = cluster.creation_timestamp().map(|time| SystemTime::from(time.0));
    if Span::of(&ca.signer.certificate)
        .is_some_and(|span| is_ca_postdated(span.from, created, SystemTime::now()))
    {
        return generate_ca(operator, cluster).await;
    }
    Ok(ca)
}

/// Updates the member and client Secrets from the certificate source, advancing a CA rotation by at most one phase.
/// Returns whether a Secret was written.
async fn sync_secrets(
    operator: &Operator,
    cluster: &EtcdCluster,
    source: &Source,
    members: Members,
) -> Result<bool, Missing> {
    let (name, namespace) = (cluster.name_any(), cluster.namespace().unwrap_or_default());
    let (now, wanted) = (SystemTime::now(), source.cas());
    let member_secret = names::member_secret(&name);
    let member_contents = read_own(operator, cluster, &member_secret).await?;
    let trust = match &member_contents {
        Some(contents) => Trust::read(contents).toward(&wanted, members),
        None => Trust::new(wanted.clone()),
    };

    let host = names::host(&name, &namespace, "member");
    let presented = member_contents.as_ref().and_then(|contents| contents.get("tls.crt"));
    let is_source_trusted = trust.covers(&wanted);
    // The signature is verified only during a rotation.
    let members_accept_theirs = presented.is_some_and(|certificate| {
        is_source_trusted || is_issued_by(certificate, &trust.given.text(), &host, now)
    });
    let can_keep = |stored: &BTreeMap<String, String>, wanted_fingerprint: &String| {
        let Some((certificate, key)) = stored.get("tls.crt").zip(stored.get("tls.key")) else { return false };

        keeps_certificate(StoredCertificate {
            key_matches: Pair { certificate: certificate.clone(), key: key.clone() }.key_matches(),
            is_from_source: stored.get("made-from") == Some(wanted_fingerprint),
            needs_renewal: source.needs_renewal(certificate, now),
            is_source_trusted,
            members_accept_theirs,
        })
    };

    let holders =
        [(member_secret, members_holder(operator, cluster)), (names::client_secret(&name), Holder::Clients)];
    let lifetime = operator.settings.certificate_lifetime;
    let mut changed = false;
    for (secret, holder) in holders {
        let Some(wanted_fingerprint) = source.certificate_fingerprint(&holder) else { continue };
        let stored = read_own(operator, cluster, &secret).await?;

        let mut data: BTreeMap<String, String> = match stored.as_deref() {
            Some(stored) if can_keep(stored, &wanted_fingerprint) => stored.clone(),
            _ => {
                let Some(pair) = source.issue_or_copy(&holder, now, lifetime)? else { continue };
                let parts =
                    [("tls.crt", pair.certificate), ("tls.key", pair.key), ("made-from", wanted_fingerprint)];
                parts.map(|(name, text)| (name.to_owned(), text)).into()
            }
        };

        // Clients need only the CAs. The members' Secret also records the progress of a rotation.
        let is_for_members = matches!(holder, Holder::Members { .. });
        let parts = trust.data().into_iter().filter(|(name, _)| is_for_members || *name == "ca.crt");
        data.extend(parts.map(|(name, text)| (name.to_owned(), text)));
        if stored.as_deref() == Some(&data) {
            continue;
        }

        write(operator, cluster, (&secret, "kubernetes.io/tls", Then::Goes), data).await?;
        super::log::info(&super::log::name(cluster), &format!("wrote the certificates in {secret}"));
        changed = true;
    }
    Ok(changed)
}

/// Advances a CA rotation to its next phase. Call it only when the cluster is settled. Returns whether a Secret was
/// written.
pub async fn advance(
    operator: &Operator,
    cluster: &EtcdCluster,
    members: &[String],
    link: Option<&Link>,
) -> Result<bool, Missing> {
    let Some(tls) = &cluster.spec.tls else { return Ok(false) };
    let (source, _) = match read_source(operator, cluster, tls).await {
        Ok(source) => source,
        // `prepare` has already reported the problem.
        Err(Missing::Problem(_)) => return Ok(false),
        Err(failed) => return Err(failed),
    };
    if let Source::Own(ca) = &source
        && ca.is_due(&rotation_requests(cluster), SystemTime::now())
    {
        generate_ca(operator, cluster).await?;
        return Ok(true);
    }

    let secret = names::member_secret(&cluster.name_any());
    let Some(contents) = read_own(operator, cluster, &secret).await? else { return Ok(false) };
    let is_rotating = Trust::read(&contents) != Trust::new(source.cas());
    if !is_rotating || !has_spread(operator, cluster, &secret).await? {
        return Ok(false);
    }

    // In a settled cluster, all members have restarted with the current CAs, so they may get the new certificate. Once
    // they all present it, the old CA is dropped.
    let holder = members_holder(operator, cluster);
    let is_from_source = contents.get("made-from") == source.certificate_fingerprint(&holder).as_ref();
    let certificate = contents.get("tls.crt").map(String::as_str).unwrap_or_default();
    let show = is_from_source && all_members_present(members, link, certificate).await;
    sync_secrets(operator, cluster, &source, Members { trust: true, show }).await
}

/// Returns whether a Secret is old enough to have reached all pods.
async fn has_spread(operator: &Operator, cluster: &EtcdCluster, secret: &str) -> Result<bool, Failed> {
    let secret = api(operator, cluster).get_metadata(secret).await?;
    let changed =
        secret.managed_fields().iter().filter_map(|part| part.time.as_ref()).map(|time| time.0).max();
    let age = changed.map(|changed| Timestamp::now().duration_since(changed));
    Ok(age.is_none_or(|age| age.unsigned_abs() > SPREAD))
}

/// Returns whether all members present this certificate.
async fn all_members_present(members: &[String], link: Option<&Link>, certificate: &str) -> bool {
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};
    let Ok(wanted) = CertificateDer::from_pem_slice(certificate.as_bytes()) else { return false };
    let Some(link) = link else { return false };
    for member in members {
        if link.shown(member).await.as_deref() != Some(&*wanted) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_value_in_either_annotation_rotates_the_ca_and_a_removed_one_does_not() {
        let requests = |annotations: &[(&str, &str)]| {
            let annotations: BTreeMap<_, _> = annotations.iter().copied().collect();
            let cluster = json!({"metadata": {"annotations": annotations}, "spec": {}});
            rotation_requests(&serde_json::from_value(cluster).expect("a cluster"))
        };
        let rotates = |before: &[(&str, &str)], after: &[(&str, &str)]| {
            let now = SystemTime::now();
            let ca = Ca::new("ca", &requests(before), now, Duration::from_secs(864_000)).expect("a CA");
            ca.is_due(&requests(after), now)
        };
        let (original, alias) = ("retcd.io/renew-authority", "retcd.io/renew-ca");
        for (name, other) in [(original, alias), (alias, original)] {
            let both = [(name, "1"), (other, "1")];
            assert!(rotates(&[], &[(name, "1")]) && rotates(&[(name, "1")], &[(name, "2")]), "{name}");
            assert!(rotates(&[(name, "1")], &both), "{name}");
            assert!(
                !rotates(&both, &both) && !rotates(&both, &[(name, "1")]) && !rotates(&both, &[]),
                "{name}"
            );
        }
        // CA Secrets written by earlier operators record the plain value.
        assert_eq!(requests(&[(original, "1")]), "1");
    }

    /// Another fingerprint would reissue the certificates of every cluster.
    #[test]
    fn the_fingerprints_are_those_that_release_0_5_stored() {
        let mut ca = Ca::new("ca", "", SystemTime::now(), Duration::from_secs(60)).expect("a CA");
        ca.signer.certificate = "CA".to_owned();
        let source = Source::Own(ca);

        assert_eq!(
            source.certificate_fingerprint(&Holder::members("demo", "shop", "cluster.local")).unwrap(),
            "41c0fdfa45abb701"
        );
        assert_eq!(source.certificate_fingerprint(&Holder::Clients).unwrap(), "f22d584965df0c4c");
    }
}
