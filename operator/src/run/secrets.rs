//! Reads and writes the Secrets of a cluster: those that users provide, and those that the operator or cert-manager
//! creates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource, ResourceExt as _};
use textfile::Decoded;

use super::Failed;
pub use super::certificates::{Material, advance, prepare};
use super::context::Operator;
use super::observe::{has_owner_named, is_of};
use super::orphans::is_orphan;
use crate::api::{EtcdCluster, names};
use crate::objects::metadata;
use crate::plan::report::Problem;

pub type Contents = Arc<BTreeMap<String, String>>;

/// A cached Secret.
#[derive(Clone)]
pub struct Known {
    uid: String,
    version: String,
    /// Whether the operator created it for this cluster.
    is_owned: bool,
    contents: Contents,
    /// The same values as bytes, for those that are files.
    data: Arc<BTreeMap<String, ByteString>>,
}

/// The reason why an operation did not succeed: a failed request, or a problem that the user must fix.
pub enum Missing {
    Failed(Failed),
    Problem(Problem),
}

impl From<Failed> for Missing {
    fn from(failed: Failed) -> Self {
        Self::Failed(failed)
    }
}

impl From<kube::Error> for Missing {
    fn from(error: kube::Error) -> Self {
        Self::Failed(error.into())
    }
}

pub fn problem(reason: &'static str, message: String) -> Missing {
    Missing::Problem(Problem { reason, message })
}

/// Reports an object that is in the way. That of a deleted cluster needs no action, so it must not cause `Stalled`.
pub fn name_taken<K: Resource<DynamicType = ()>>(
    other: &K,
    cluster: &EtcdCluster,
    message: String,
) -> Missing {
    if has_owner_named(other, cluster) {
        let text =
            format!("The {} {} of an earlier cluster is still being deleted", K::kind(&()), other.name_any());
        return problem("StepFailed", text);
    }
    problem("NameTaken", message)
}

/// Returns the name of the Secret that cert-manager writes, and that the operator copies into `secret`.
pub fn issued(secret: &str) -> String {
    format!("{secret}-issued")
}

/// Returns the name of the Secret with the root password that was last applied. The user's Secret may already hold a
/// newer one.
pub fn applied_password_secret(cluster: &str) -> String {
    format!("{cluster}-operator")
}

/// Returns the names of all Secrets that a cluster depends on.
pub fn names_of(cluster: &EtcdCluster) -> BTreeSet<String> {
    let (name, spec) = (cluster.name_any(), &cluster.spec);
    let mut found = BTreeSet::new();
    if let Some(tls) = &spec.tls {
        let own = [names::member_secret(&name), names::client_secret(&name)];
        found.extend(own.iter().map(|secret| issued(secret)).filter(|_| tls.issuer.is_some()));
        found.extend(own);
        found.insert(names::ca_secret(&name));
        found.extend(tls.secret.clone());
    }
    if let Some(auth) = &spec.auth {
        found.insert(auth.root_secret.clone().unwrap_or_else(|| names::root_secret(&name)));
        found.extend(auth.users.iter().map(|user| user.password_secret.clone()));
    }
    found.extend(spec.backup.as_ref().and_then(|backup| backup.secret.clone()));
    found.extend(spec.restore.as_ref().and_then(|restore| restore.secret.clone()));
    found
}

pub(super) fn api(operator: &Operator, cluster: &EtcdCluster) -> Api<Secret> {
    Api::namespaced(operator.client.clone(), &cluster.namespace().unwrap_or_default())
}

/// Returns the resource version of a Secret, from the watch cache.
pub fn version(operator: &Operator, cluster: &EtcdCluster, name: &str) -> Option<String> {
    let key = ObjectRef::new(name).within(&cluster.namespace().unwrap_or_default());
    operator.caches.secrets.get(&key)?.resource_version()
}

/// Returns whether the operator created the Secret for this cluster, or for an earlier one whose PVCs this cluster
/// reuses.
fn is_owned(secret: &Secret, cluster: &EtcdCluster) -> bool {
    is_orphan(secret, cluster) || is_of(secret, cluster)
}

/// Returns whether a Secret could have this name. A request for another name may fail with any error.
fn is_possible_name(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '.'))
}

async fn load(operator: &Operator, cluster: &EtcdCluster, name: &str) -> Result<Option<Known>, Failed> {
    if !is_possible_name(name) {
        return Ok(None);
    }

    let uid = cluster.uid().unwrap_or_default();
    let newest = version(operator, cluster, name);
    let known = operator.remember(&uid, |memory| memory.secrets.get(name).cloned());
    if let Some(known) = known.filter(|known| Some(&known.version) == newest.as_ref()) {
        return Ok(Some(known));
    }
    let Some(secret) = api(operator, cluster).get_opt(name).await? else { return Ok(None) };
    let text =
        |(key, value): (&String, &ByteString)| (key.clone(), String::from_utf8_lossy(&value.0).into_owned());
    let known = Known {
        uid: secret.uid().unwrap_or_default(),
        version: secret.resource_version().unwrap_or_default(),
        is_owned: is_owned(&secret, cluster),
        contents: Arc::new(secret.data.iter().flatten().map(text).collect()),
        data: Arc::new(secret.data.unwrap_or_default()),
    };
    operator.remember(&uid, |memory| memory.secrets.insert(name.to_owned(), known.clone()));
    Ok(Some(known))
}

/// Returns a Secret's contents. They are fetched only when the Secret has changed.
pub async fn read(
    operator: &Operator,
    cluster: &EtcdCluster,
    name: &str,
) -> Result<Option<Contents>, Failed> {
    Ok(load(operator, cluster, name).await?.map(|known| known.contents))
}

/// A Secret's UID and contents.
pub async fn read_with_uid(
    operator: &Operator,
    cluster: &EtcdCluster,
    name: &str,
) -> Result<Option<(String, Contents)>, Failed> {
    Ok(load(operator, cluster, name).await?.map(|known| (known.uid, known.contents)))
}

/// Returns the contents of a Secret that the operator created. A Secret of an earlier cluster is ignored, because it is
/// about to be garbage-collected.
pub async fn read_own(
    operator: &Operator,
    cluster: &EtcdCluster,
    name: &str,
) -> Result<Option<Contents>, Failed> {
    Ok(load(operator, cluster, name).await?.filter(|known| known.is_owned).map(|known| known.contents))
}

/// Returns the text of a PEM file in a user's Secret.
pub async fn pem(
    operator: &Operator,
    cluster: &EtcdCluster,
    name: &str,
    key: &str,
) -> Result<String, Missing> {
    let known = load_with_key(operator, cluster, name, key).await?;
    let Decoded { lossy, fault } = textfile::decode(&known.data[key].0);

    match fault {
        Some(fault) if !lossy.contains("-----BEGIN ") => {
            Err(problem("SecretInvalid", format!("{key} of the Secret {name} is not PEM text: {fault}")))
        }
        _ => Ok(lossy),
    }
}

/// Returns one value of a user's Secret, and the resource version that it was read from.
pub(super) async fn value_with_version(
    operator: &Operator,
    cluster: &EtcdCluster,
    name: &str,
    key: &str,
) -> Result<(String, String), Missing> {
    let known = load_with_key(operator, cluster, name, key).await?;
    Ok((known.contents[key].clone(), known.version))
}

/// Returns a Secret that has a value for `key`.
async fn load_with_key(
    operator: &Operator,
    cluster: &EtcdCluster,
    name: &str,
    key: &str,
) -> Result<Known, Missing> {
    let Some(known) = load(operator, cluster, name).await? else {
        return Err(problem("SecretMissing", format!("There is no Secret {name}. Next: create it")));
    };
    if known.contents.get(key).is_none_or(String::is_empty) {
        return Err(problem("SecretInvalid", format!("The Secret {name} has no {key}. Next: add it")));
    }
    Ok(known)
}

/// What happens to a Secret when its cluster is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    Goes,
    /// The Secret is kept, because it is needed to access the data on the retained PVCs.
    Stays,
}

/// Writes a Secret that the operator owns. A user's Secret with the same name is never overwritten.
pub async fn write(
    operator: &Operator,
    cluster: &EtcdCluster,
    (name, kind, then): (&str, &str, Then),
    data: BTreeMap<String, String>,
) -> Result<(), Missing> {
    let secrets = api(operator, cluster);
    let bytes = |(key, value): (&String, &String)| (key.clone(), ByteString(value.clone().into_bytes()));
    let mut secret = Secret {
        metadata: metadata(cluster, name),
        type_: Some(kind.to_owned()),
        data: Some(data.iter().map(bytes).collect()),
        ..Secret::default()
    };
    if then == Then::Stays {
        secret.metadata.owner_references = None;
    }
    let written = match secrets.get_opt(name).await? {
        None => secrets.create(&PostParams::default(), &secret).await?,
        Some(old) if is_owned(&old, cluster) => {
            // Keep the metadata of other tools, such as those that copy Secrets to other namespaces.
            let own = std::mem::replace(&mut secret.metadata, old.metadata);
            secret.labels_mut().extend(own.labels.unwrap_or_default());
            secret.metadata.owner_references = own.owner_references;

            secrets.replace(name, &PostParams::default(), &secret).await?
        }
        Some(other) => {
            let text = format!(
                "The Secret {name} already exists and was not created by the operator. Next: move its contents to a Secret with another name, or rename the cluster"
            );
            return Err(name_taken(&other, cluster, text));
        }
    };
    // Put the written Secret into the cache now, because the watch may report it only later.
    let version = written.resource_version().unwrap_or_default();
    let known = Known {
        uid: written.uid().unwrap_or_default(),
        version,
        is_owned: true,
        contents: Arc::new(data),
        data: Arc::new(secret.data.unwrap_or_default()),
    };
    let uid = cluster.uid().unwrap_or_default();
    operator.remember(&uid, |memory| memory.secrets.insert(name.to_owned(), known));
    Ok(())
}

/// Lets a Secret outlast its cluster, if an earlier release has made the cluster its owner.
pub async fn retain(operator: &Operator, cluster: &EtcdCluster, name: &str) -> Result<(), Failed> {
    let key = ObjectRef::new(name).within(&cluster.namespace().unwrap_or_default());
    if !operator.caches.secrets.get(&key).is_some_and(|secret| is_of(&*secret, cluster)) {
        return Ok(());
    }

    let secrets = api(operator, cluster);
    let Some(mut secret) = secrets.get_opt(name).await? else { return Ok(()) };
    secret.metadata.owner_references = None;
    secrets.replace(name, &PostParams::default(), &secret).await?;
    Ok(())
}

/// Generates the root password if its Secret does not exist yet.
pub async fn make_root_password(operator: &Operator, cluster: &EtcdCluster) -> Result<(), Missing> {
    let secret = names::root_secret(&cluster.name_any());
    if read(operator, cluster, &secret).await?.is_some() {
        return Ok(());
    }
    let data =
        [("username".to_owned(), "root".to_owned()), ("password".to_owned(), random_password()?)].into();
    write(operator, cluster, (&secret, "kubernetes.io/basic-auth", Then::Stays), data).await
}

pub(super) fn random_password() -> Result<String, Failed> {
    let mut bytes = [0; 24];
    let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    random
        .fill(&mut bytes)
        .map_err(|_| Failed::Other("cannot get random bytes from the operating system".to_owned()))?;
    Ok(gotext::hex(&bytes))
}
