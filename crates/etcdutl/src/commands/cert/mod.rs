//! `cert`: issues, renews and revokes the certificates of a cluster. The files are the only state:
//!
//! ```text
//! ca/       ca.crt  ca.key  ca.crl  peer-ca.crt  peer-ca.key
//! MEMBER/   ca.crt  ca.crl  member.crt  member.key  peer-ca.crt  peer.crt  peer.key  etcd.conf.yml
//! CLIENT/   ca.crt  client.crt  client.key  (in admin/ also etcdctl.env)
//! ```
//!
//! Each command builds and verifies its result in memory before it writes. It returns the text to print.

mod allowed;
mod ca;
mod folders;
mod members;
mod others;
mod revocation;
mod rewrite;
mod table;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use gotext::{quote, shell_word};
use tls::issuing::{Serials, Subject};

use self::ca::{CLIENT_CA, Ca, PEER_CA, Period};
use self::folders::{ADMIN, CA, Folder};
use self::members::{CONFIG_FILE, Cluster, Member, Start};
use self::others::Others;
use self::revocation::LIST_FILE;
use super::Invocation;
use crate::failure::{BAD_FEATURE, Failure};
use crate::files::refused;
use crate::print::write_advice;
use crate::server_config;

pub use revocation::revoke;
pub use table::COMMAND;

const ENVIRONMENT_FILE: &str = "etcdctl.env";

pub fn run(
    invocation: &Invocation,
    command: fn(&Invocation) -> Result<String, Failure>,
) -> Result<(), Failure> {
    if invocation.flags.text("write-out") != "simple" {
        return Err(Failure::new(BAD_FEATURE, "this command supports only the output format simple"));
    }

    command(invocation).map(|text| write_advice(&text))
}

pub fn create(invocation: &Invocation) -> Result<String, Failure> {
    let dir = directory(invocation)?;
    let absolute = absolute(&dir)?;
    let cluster = Cluster::new(&invocation.flags, &absolute)?;
    let period = Period::new(&invocation.flags, "days")?;
    let ca_period = Period::new(&invocation.flags, "ca-days")?;

    let mut random = [0; 4];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| Failure::error("cannot read random bytes"))?;
    let token = format!("etcd-{:08x}", u32::from_be_bytes(random));

    let mut cas = Folder::new(CA);
    let clients = Ca::generate(CLIENT_CA, &token, ca_period, &mut cas)?;
    let peers = Ca::generate(PEER_CA, &token, ca_period, &mut cas)?;

    let list = clients.revocation_list(&Serials::new())?;
    cas.add(LIST_FILE, list.clone());

    let mut admin = Folder::new(ADMIN);
    let root = Subject { common_name: Some("root".to_owned()), ..Subject::default() };
    clients.issue("client", &root, period, &mut admin)?;
    admin.add(ENVIRONMENT_FILE, environment(&cluster, &absolute.join(ADMIN)));

    let mut folders = vec![cas, admin];
    let mut starts = String::new();
    for member in &cluster.members {
        let configuration = cluster.configuration(member, Start::New { token: &token });
        folders.push(member_folder(&cluster, member, configuration, [&clients, &peers], &list, period)?);
        starts += &cluster.start_advice(member, &dir);
    }
    folders::create(&dir, &folders)?;

    Ok(format!(
        "{}Keep {} secret, and back it up. No member needs it.\nIf the cluster is new, start its members:\n{starts}Then set up etcdctl:\n  . {}\n",
        period.describe(&[&clients, &peers]),
        word(&dir.join(CA)),
        word(&dir.join(ADMIN).join(ENVIRONMENT_FILE)),
    ))
}

pub fn add_member(invocation: &Invocation) -> Result<String, Failure> {
    let dir = directory(invocation)?;
    let name = invocation.arg_text(1);
    let mut cluster = Cluster::new(&invocation.flags, &absolute(&dir)?)?;
    let period = Period::new(&invocation.flags, "days")?;
    let exists = dir.join(&name).join(CONFIG_FILE).exists();
    let position = cluster.members.iter().position(|member| member.name == name);
    let Some(position) = position.filter(|_| exists || cluster.members.len() > 1) else {
        return Err(Failure::arguments(format!(
            "--initial-cluster must list the current members and {}",
            quote(&name)
        )));
    };

    let clients = Ca::open(&dir, CLIENT_CA)?;
    let peers = Ca::open(&dir, PEER_CA)?;
    if exists {
        return rewrite_member(&dir, &cluster, &cluster.members[position], [&clients, &peers], period);
    }

    let others = Others::read(&dir, &cluster)?;
    cluster.follow(&others);
    let member = &cluster.members[position];
    let configuration = others.configuration(&cluster, member)?;

    let list = clients.revocation_list(&revocation::revoked(&dir)?)?;
    folders::create(
        &dir,
        &[member_folder(&cluster, member, configuration.text, [&clients, &peers], &list, period)?],
    )?;

    Ok(format!(
        "{}{}Add the member as a learner, and start it:\n  etcdctl member add {} --learner --peer-urls {}\n{}\
         Then make it a voter with `etcdctl member promote`, and add it to your clients, load balancer and monitoring.\n",
        configuration.report,
        period.describe(&[&clients, &peers]),
        shell_word(&name),
        shell_word(member.peer_urls()),
        cluster.start_advice(member, &dir),
    ))
}

/// Adapts an existing folder to a member's replacement or its new address. It stays usable for a member that is running.
fn rewrite_member(
    dir: &Path,
    cluster: &Cluster,
    member: &Member,
    [clients, peers]: [&Ca; 2],
    period: Period,
) -> Result<String, Failure> {
    let folder = dir.join(&member.name);
    let file = folder.join(CONFIG_FILE);
    let path = file.display().to_string();
    let old = textfile::read(&file).map_err(refused("read", &file))?;
    let old_config = server_config::parse(&path, old.as_bytes())?;
    if let Some(key) = server_config::discovery_key(&old_config) {
        return Err(Failure::error(format!(
            "remove {key} from {path}, and run this command again. It sets initial-cluster, and a member does not \
             start with both"
        )));
    }
    let new = rewrite::with_settings(&path, &old, &cluster.changes(member, &old_config))?;

    let config = server_config::parse(&path, new.as_bytes())?;
    let mut text = format!(
        "Rewrote {}. It keeps data-dir {}, its other paths and your settings.\n",
        word(&folder),
        quote(&config.data_dir)
    );
    for (key, derived) in member.urls() {
        let urls = server_config::text(&config, key);
        if urls != derived {
            text += &format!("Check that {key} suits the member's address: {}\n", quote(urls));
        }
    }

    let mut files = Vec::new();
    for (ca, name) in [(clients, "member.crt"), (peers, "peer.crt")] {
        let path = folder.join(name);
        text.extend(period.warn_if_shorter(&path));
        files.push((path.clone(), ca.renew(&path, &cluster.hosts(member), period)?.into()));
    }
    files.push((file, new.into()));

    // The folder may have been elsewhere during a revocation.
    let revoked = revocation::revoked(dir)?;
    files.push((folder.join(LIST_FILE), clients.revocation_list(&revoked)?));
    if !revoked.is_empty() {
        text.extend(revocation::warn_if_unused(&folder));
    }
    folders::replace(&files)?;

    let name = shell_word(&member.name);
    let urls = shell_word(member.peer_urls());
    Ok(format!(
        "{text}{}Tell the cluster with one of these commands, unless you have done so:\n  \
         etcdctl member replace {name} --peer-urls {urls}  # if it has failed, and its data directory is now empty\n  \
         etcdctl member add {name} --learner --peer-urls {urls}  # if it was removed, and its data directory is now empty\n  \
         etcdctl member update {name} --peer-urls {urls}  # if it moves with its data\n\
         Then install the folder, and start the member.\n",
        period.describe(&[clients, peers]),
    ))
}

pub fn add_client(invocation: &Invocation) -> Result<String, Failure> {
    let dir = directory(invocation)?;
    let name = invocation.arg_text(1);
    folders::check_name(&name)?;
    let period = Period::new(&invocation.flags, "days")?;
    let subject = if invocation.flags.bool("no-common-name") {
        Subject { organization: Some(name.clone()), ..Subject::default() }
    } else {
        Subject { common_name: Some(name.clone()), ..Subject::default() }
    };

    let clients = Ca::open(&dir, CLIENT_CA)?;
    let mut folder = Folder::new(&name);
    clients.issue("client", &subject, period, &mut folder)?;
    folders::create(&dir, &[folder])?;

    Ok(format!("{}Give the client the files in {}.\n", period.describe(&[&clients]), word(&dir.join(name))))
}

pub fn renew(invocation: &Invocation) -> Result<String, Failure> {
    let dir = directory(invocation)?;
    let period = Period::new(&invocation.flags, "days")?;
    let names: Vec<_> = (1..invocation.args.len()).map(|index| invocation.arg_text(index)).collect();
    let clients = Ca::open(&dir, CLIENT_CA)?;
    let peers = Ca::open(&dir, PEER_CA)?;

    let hosts = members::further_hosts(&invocation.flags)?;
    let revoked = revocation::revoked(&dir)?;

    let certificates = folders::certificates(&dir, &names)?;
    if !hosts.is_empty() && certificates.iter().all(|path| path.ends_with("client.crt")) {
        return Err(Failure::arguments("--hosts applies only to the certificates of members"));
    }

    let mut renewed = Vec::new();
    let mut text = String::new();
    for path in certificates {
        let ca = if path.ends_with("peer.crt") { &peers } else { &clients };
        if !ca.serials(&path)?.is_disjoint(&revoked) {
            if !names.is_empty() {
                let advice = revocation::reissue_advice(&dir, &path);
                return Err(Failure::error(format!("{} is revoked. {advice}", word(&path))));
            }
            text += &format!("Skipped {}, which is revoked\n", word(&path));
            continue;
        }

        let certificate = ca.renew(&path, &hosts, period)?;
        text += &format!("Renewed {}\n", word(&path));
        text.extend(period.warn_if_shorter(&path));
        renewed.push((path, certificate.into()));
    }
    folders::replace(&renewed)?;

    Ok(format!(
        "{text}{}Copy them to where they are used, and run `etcdctl doctor`. Members need no restart.\n\
         Restart each client that reads its certificate only once.\n",
        period.describe(&[&clients, &peers])
    ))
}

fn member_folder(
    cluster: &Cluster,
    member: &Member,
    configuration: String,
    [clients, peers]: [&Ca; 2],
    revocation_list: &[u8],
    period: Period,
) -> Result<Folder, Failure> {
    let name = Some(member.name.clone());
    let hosts = cluster.hosts(member);
    let mut folder = Folder::new(&member.name);

    // With a common name, the server certificate would log in as the user who has the member's name.
    let server = Subject { common_name: None, organization: name.clone(), hosts: hosts.clone() };
    clients.issue("member", &server, period, &mut folder)?;
    peers.issue("peer", &Subject { common_name: name, organization: None, hosts }, period, &mut folder)?;

    folder.add(LIST_FILE, revocation_list);
    folder.add(CONFIG_FILE, configuration);
    Ok(folder)
}

fn environment(cluster: &Cluster, admin: &Path) -> String {
    let endpoints: Vec<_> = cluster.members.iter().map(Member::client_urls).collect();
    format!(
        "export ETCDCTL_ENDPOINTS={}\nexport ETCDCTL_CACERT={}\nexport ETCDCTL_CERT={}\nexport ETCDCTL_KEY={}\n",
        shell_word(endpoints.join(",")),
        word(&admin.join("ca.crt")),
        word(&admin.join("client.crt")),
        word(&admin.join("client.key")),
    )
}

fn directory(invocation: &Invocation) -> Result<PathBuf, Failure> {
    match invocation.args.first().map(|bytes| str::from_utf8(bytes)) {
        Some(Ok("")) | None => {
            Err(Failure::arguments("name the directory of the certificates, such as certs"))
        }
        Some(Ok(dir)) => Ok(dir.into()),
        Some(Err(_)) => Err(Failure::arguments("the name of the directory must be valid UTF-8")),
    }
}

/// Returns the path for a configuration file, which can hold only text.
fn absolute(dir: &Path) -> Result<PathBuf, Failure> {
    let path = std::path::absolute(dir).map_err(refused("resolve", dir))?;
    if path.to_str().is_none() {
        return Err(Failure::arguments(format!("the path {} must be valid UTF-8", word(&path))));
    }
    Ok(path)
}

fn word(path: &Path) -> String {
    shell_word(path.as_os_str().as_encoded_bytes())
}
