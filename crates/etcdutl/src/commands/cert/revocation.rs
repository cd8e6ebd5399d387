//! Revokes client certificates. The folder of the CAs and that of each member have the same revocation list.
//!
//! A revocation is refused during a rotation of the CA, when a client has a second certificate that its folder does not
//! show. A rotation is visible from its second step, which adds a CA to the members' `ca.crt`, to its last one, which
//! replaces their lists after the restarts.

use std::path::{Path, PathBuf};

use gotext::quote;
use tls::issuing::{self, Serials, is_generated_name};
use tls::{CertificateInfo, expiry};

use super::ca::{CLIENT_CA, Ca};
use super::folders::{self, ADMIN, CA};
use super::members::{CONFIG_FILE, revocation_setting};
use super::{directory, word};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::files::refused;
use crate::server_config;

pub const LIST_FILE: &str = "ca.crl";

pub fn revoke(invocation: &Invocation) -> Result<String, Failure> {
    let dir = directory(invocation)?;
    let clients = Ca::open(&dir, CLIENT_CA)?;
    let certificates = named_certificates(&dir, invocation)?;

    let mut serials = revoked(&dir)?;
    let members = member_folders(&dir)?;
    let other_cas = other_cas(&members, &clients)?;
    if let Some((file, _)) = other_cas.iter().find(|(_, name)| is_generated_name(name)) {
        return Err(Failure::error(format!(
            "{} shows that a rotation of the CA is not finished, so the members may also accept this client's \
             certificate from the other CA. Nothing was revoked. Finish the rotation, including the restarts and the \
             new {LIST_FILE}, and run this command again. If that member has been removed, move its folder away instead",
            word(file)
        )));
    }

    for certificate in &certificates {
        serials.extend(clients.serials(certificate)?);
    }
    for certificate in &certificates {
        check_no_other_is_valid(&dir, certificate, &clients, &serials)?;
    }
    let list = clients.revocation_list(&serials)?;

    let mut text = String::new();
    for certificate in &certificates {
        text += &format!(
            "Revoked {} and all its renewals. {}\n",
            word(certificate),
            reissue_advice(&dir, certificate)
        );
    }
    text += &format!("Back up {} again, and install these lists on their members:\n", word(&dir));
    text.extend(members.iter().map(|member| format!("  {}\n", word(&member.join(LIST_FILE)))));
    text += "A member then refuses that certificate, and closes its connections. A member of etcd, or of retcd before 0.10.0, keeps them until it restarts.\n";
    text.extend(members.iter().filter_map(|member| warn_if_unused(member)));
    for (file, name) in other_cas {
        text +=
            &format!("Warning: certificates from the CA {} in {} stay valid.\n", quote(name), word(&file));
    }

    let files: Vec<_> = list_files(&dir)?.into_iter().map(|path| (path, list.clone())).collect();
    folders::replace(&files)?;
    Ok(text)
}

/// Returns the client certificate in each folder that the command names.
fn named_certificates(dir: &Path, invocation: &Invocation) -> Result<Vec<PathBuf>, Failure> {
    if invocation.args.len() < 2 {
        return Err(Failure::arguments("name the folder of the client to revoke"));
    }

    let certificate_in = |folder: PathBuf| {
        let certificate = folder.join("client.crt");
        if certificate.exists() {
            return Ok(certificate);
        }
        Err(Failure::error(format!(
            "{} holds no client certificate. Name the folder of a client. If a member's key is stolen, rotate the CA",
            word(&folder)
        )))
    };
    (1..invocation.args.len()).map(|index| certificate_in(dir.join(invocation.arg_text(index)))).collect()
}

/// Fails if the user of `certificate` would keep its access through another folder. That certificate may be a forgotten one
/// or the replacement, so only the operator can decide.
fn check_no_other_is_valid(
    dir: &Path,
    certificate: &Path,
    ca: &Ca,
    revoked: &Serials,
) -> Result<(), Failure> {
    let is_valid = |other: &PathBuf| ca.serials(other).is_ok_and(|own| own.is_disjoint(revoked));
    let Some(other) = same_user(dir, certificate)?.into_iter().find(is_valid) else { return Ok(()) };

    Err(Failure::error(format!(
        "{} is for the same user, and would stay valid. Nothing was revoked. To revoke it too, add its folder's name to \
         this command. To keep it, move its folder out of {} until this command has run",
        word(&other),
        word(dir)
    )))
}

/// Returns each CA other than `own` that a member trusts or has a revocation list from, with the file that names it.
fn other_cas(members: &[PathBuf], own: &Ca) -> Result<Vec<(PathBuf, String)>, Failure> {
    let mut found = Vec::new();
    for member in members {
        let file = member.join(format!("{CLIENT_CA}.crt"));
        let trusted = expiry::of_cas(&file.to_string_lossy(), "").map_err(Failure::error)?;
        found.extend(trusted.into_iter().map(|ca| (file.clone(), ca.subject)));

        let file = member.join(LIST_FILE);
        if file.exists() {
            let issuers = issuing::list_issuers(&file.to_string_lossy()).map_err(Failure::error)?;
            found.extend(issuers.into_iter().map(|issuer| (file.clone(), issuer)));
        }
    }

    found.retain(|(_, name)| name != own.name());
    Ok(found)
}

/// Returns the client certificates in `dir` that have the same name as `certificate`.
fn same_user(dir: &Path, certificate: &Path) -> Result<Vec<PathBuf>, Failure> {
    let name = |path: &Path| CertificateInfo::of_file(&path.to_string_lossy()).ok().map(|info| info.title);
    let user = name(certificate);

    let all = folders::certificates(dir, &[])?.into_iter();
    Ok(all.filter(|path| path.ends_with("client.crt") && name(path) == user).collect())
}

/// Says how to replace a revoked certificate. The administrator's folder stays in place, because it holds `etcdctl.env`.
pub fn reissue_advice(dir: &Path, certificate: &Path) -> String {
    let admin = dir.join(ADMIN);
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if !real(certificate).starts_with(real(&admin)) {
        return "To give its user a new certificate, move the folder away, and run `etcdutl cert add-client` with the \
                user's name, and with --no-common-name for a client of the JSON API."
            .to_owned();
    }

    let root = word(&dir.join("root"));
    format!(
        "To give the administrator a new certificate, run:\n  \
         etcdutl cert add-client {} root && mv {root}/client.* {} && rm -r {root}",
        word(dir),
        word(&admin)
    )
}

/// Returns what any copy of the list revokes, so that the loss of one copy brings no certificate back.
pub fn revoked(dir: &Path) -> Result<Serials, Failure> {
    let mut serials = Serials::new();
    for path in list_files(dir)? {
        if path.try_exists().map_err(refused("open", &path))? {
            let listed = issuing::revoked_serials(&path.to_string_lossy()).map_err(|error| {
                Failure::error(format!("{error}. Replace it with the {LIST_FILE} of another folder"))
            })?;
            serials.extend(listed);
        }
    }
    Ok(serials)
}

fn list_files(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let folders = [dir.join(CA)].into_iter().chain(member_folders(dir)?);
    Ok(folders.map(|folder| folder.join(LIST_FILE)).collect())
}

fn member_folders(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut folders = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(refused("open", dir))? {
        let folder = entry.map_err(refused("read", dir))?.path();
        if folder.ends_with("lost+found") {
            continue;
        }

        // A member that is left out would keep accepting the revoked certificate.
        let certificate = folder.join("member.crt");
        match certificate.try_exists() {
            Ok(true) => folders.push(folder),
            Ok(false) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => {}
            Err(error) => return Err(refused("open", &certificate)(error)),
        }
    }

    folders.sort();
    Ok(folders)
}

/// Returns a warning unless the member's configuration file names the list beside its certificate.
pub fn warn_if_unused(member: &Path) -> Option<String> {
    let file = member.join(CONFIG_FILE);
    let bytes = std::fs::read(&file).ok();
    let Some(config) = bytes.and_then(|bytes| server_config::parse(CONFIG_FILE, &bytes).ok()) else {
        return Some(format!(
            "Warning: {} does not load, so check that the member uses the list.\n",
            word(&file)
        ));
    };

    let installed = Path::new(&config.client_tls.cert_file).with_file_name("");
    (Path::new(&config.client_tls.crl_file) != installed.join(LIST_FILE)).then(|| {
        format!(
            "Warning: {} does not name {LIST_FILE}, so that member accepts revoked certificates. Install the list first, \
             then set these lines, and restart the member:\n{}",
            word(&file),
            revocation_setting(&installed)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_cannot_be_read_is_not_left_out() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("notes"), "").unwrap();
        assert!(member_folders(dir.path()).is_ok_and(|folders| folders.is_empty()));

        std::os::unix::fs::symlink("m1", dir.path().join("m1")).unwrap();
        assert!(member_folders(dir.path()).is_err());
    }
}
