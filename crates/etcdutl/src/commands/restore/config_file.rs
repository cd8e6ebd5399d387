//! `--config-file` of both restore commands: describes the new member by its own configuration file, so that it starts on
//! the restored data without an edit.

use std::path::{Path, PathBuf};

use cli::Flags;
use config::Config;
use env::Disk;
use gotext::shell_word;
use membership::InitialCluster;

use super::member_list::{FileList, announce};
use super::staging::{is_vacant, with_suffix};
use crate::failure::Failure;
use crate::files::refused;
use crate::server_config;

/// The flags for which the member would use the file's value anyway.
const FROM_FILE: [&str; 4] = ["name", "data-dir", "wal-dir", "initial-advertise-peer-urls"];
const TOKEN: &str = "initial-cluster-token";
const MEMBERS: &str = "initial-cluster";

/// What a restore starts from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Snapshot,
    Archive,
    /// An archive with `--dry-run`, which leaves the member's directories alone. They may still be in use.
    DryRun,
}

/// The flags of a restore, with the settings of `--config-file` filled in.
#[derive(Debug)]
pub struct Resolved {
    pub flags: Flags,
    /// The member list, if it is from the file. It must be checked against the backup.
    pub file_list: Option<FileList>,
}

/// Reads any `--config-file`, and prints what the user must check.
pub fn resolve(flags: &Flags, disk: &dyn Disk, origin: Origin) -> Result<Resolved, Failure> {
    let mut resolved = Resolved { flags: flags.clone(), file_list: None };
    if !flags.is_given("config-file") {
        return Ok(resolved);
    }

    let path = flags.text("config-file");
    let bytes = std::fs::read(&path).map_err(refused("open", Path::new(&path)))?;
    let config = server_config::parse(&path, &bytes)?;
    check_flags(flags, &config)?;
    check_settings(&config)?;
    if origin != Origin::DryRun {
        check_directories(&config, disk)?;
    }

    for name in FROM_FILE {
        resolved.flags.set(name, server_config::text(&config, name).as_bytes()).map_err(Failure::error)?;
    }

    if flags.is_given(MEMBERS) {
        announce(&InitialCluster::parse(&flags.text(MEMBERS))?);
    } else {
        let list = FileList::new(&server_config::parse_as_written(&path, &bytes)?, &config)?;
        resolved.flags.set(MEMBERS, list.members.to_string().as_bytes()).map_err(Failure::error)?;
        resolved.file_list = Some(list);
    }

    if origin == Origin::Snapshot && !config.backup.url.is_empty() {
        eprintln!(
            "hint: give backup-url in {path} a new path, because the restored cluster cannot continue the old archive"
        );
    }
    Ok(resolved)
}

fn check_flags(flags: &Flags, config: &Config) -> Result<(), Failure> {
    let path = &config.config_file;
    if let Some(name) = FROM_FILE.into_iter().find(|name| flags.is_given(name)) {
        return Err(Failure::arguments(format!(
            "--{name} cannot be combined with --config-file, because the member would ignore it: set {name} in {path}"
        )));
    }

    let token = flags.text(TOKEN);
    if !flags.is_given(TOKEN) || token.is_empty() || token == config.initial_cluster_token {
        return Err(Failure::arguments(format!(
            "pass an --{TOKEN} that this cluster has never had, and not the one in {path}. Use the same one for all \
             members. With an old token, a member that you miss can overwrite the restored data"
        )));
    }
    Ok(())
}

fn check_settings(config: &Config) -> Result<(), Failure> {
    let relative = |key: &str| {
        format!(
            "set {key} to the absolute path of the member's directory. Otherwise it depends on the member's working \
             directory, and the member could start on its old data"
        )
    };

    let remedy = if !Path::new(&config.data_dir).is_absolute() {
        relative("data-dir")
    } else if !config.wal_dir.is_empty() && !Path::new(&config.wal_dir).is_absolute() {
        relative("wal-dir")
    } else if config.force_new_cluster {
        "remove force-new-cluster, which would drop the other members from the restored cluster".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::error(format!("in {}, {remedy}", config.config_file)))
}

fn check_directories(config: &Config, disk: &dyn Disk) -> Result<(), Failure> {
    let mut dirs = vec![Path::new(&config.data_dir)];
    if !config.wal_dir.is_empty() && !Path::new(&config.wal_dir).starts_with(&config.data_dir) {
        dirs.push(Path::new(&config.wal_dir));
    }
    dirs.retain(|dir| !is_vacant(disk, dir));
    let Some(first) = dirs.first() else { return Ok(()) };

    let moves: String = dirs.iter().map(|dir| move_command(dir, disk)).collect();
    Err(Failure::error(format!(
        "{} is not empty, or cannot be read. Stop the member, keep its old data as follows, and restore again:\n{moves}\
         If a directory is a mount point or a symbolic link, move its contents instead.",
        first.display()
    )))
}

/// The target does not exist yet, because `mv` would otherwise move one directory into the other.
fn move_command(dir: &Path, disk: &dyn Disk) -> String {
    let dir: PathBuf = dir.components().collect();
    let mut targets = (1..).map(|number: u64| with_suffix(&dir, &format!(".old-{number}")));
    let target =
        targets.find(|target| !disk.exists(target).unwrap_or(false)).expect("the numbers do not end");

    format!("  mv {} {}\n", shell_word(&*dir.to_string_lossy()), shell_word(&*target.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::tests::flags;
    use super::*;
    use crate::files;

    const MEMBER: &str = "\u{feff}name: m1\r\ninitial-advertise-peer-urls: http://127.0.0.1:1\r\n\
        initial-cluster: m1=http://127.0.0.1:1,m2=http://127.0.0.1:2\r\ninitial-cluster-token: old\r\n";
    const NEW_TOKEN: &str = "--initial-cluster-token=new";

    /// In `settings`, DIR stands for `dir`.
    fn resolved(dir: &Path, settings: &str, words: &[&str]) -> Result<Flags, String> {
        let file = dir.join("etcd.conf.yml");
        fs::write(&file, MEMBER.to_owned() + &settings.replace("DIR", dir.to_str().unwrap())).unwrap();

        let given = flags(&[&["--config-file", file.to_str().unwrap()], words].concat());
        resolve(&given, &*files::disk(), Origin::Snapshot)
            .map(|resolved| resolved.flags)
            .map_err(|failure| failure.text.unwrap())
    }

    #[test]
    fn the_file_describes_the_member_and_a_flag_may_correct_its_member_list() {
        let dir = tempfile::tempdir().unwrap();
        let settings = "data-dir: DIR/data\nwal-dir: DIR/wal";

        let flags = resolved(dir.path(), settings, &[NEW_TOKEN]).unwrap();
        assert_eq!([flags.text("name"), flags.text(TOKEN)], ["m1", "new"]);
        assert_eq!(flags.text("data-dir"), dir.path().join("data").to_str().unwrap());
        assert_eq!(flags.text("wal-dir"), dir.path().join("wal").to_str().unwrap());
        assert_eq!(flags.text(MEMBERS), "m1=http://127.0.0.1:1,m2=http://127.0.0.1:2");

        let flags = resolved(dir.path(), settings, &[NEW_TOKEN, "--initial-cluster=m1=http://127.0.0.1:1"]);
        assert_eq!(flags.unwrap().text(MEMBERS), "m1=http://127.0.0.1:1");
    }

    #[test]
    fn a_restore_that_the_member_would_not_use_as_intended_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for (settings, words, expected) in [
            ("data-dir: DIR/d", &[][..], "has never had"),
            ("data-dir: DIR/d", &["--initial-cluster-token=old"], "has never had"),
            ("data-dir: DIR/d", &[NEW_TOKEN, "--data-dir=other"], "set data-dir in"),
            ("data-dir: m1.etcd", &[NEW_TOKEN], "set data-dir to the absolute path"),
            ("", &[NEW_TOKEN], "set data-dir to the absolute path"),
            ("data-dir: DIR/d\nwal-dir: wal", &[NEW_TOKEN], "set wal-dir to the absolute path"),
            ("data-dir: DIR/d\nforce-new-cluster: true", &[NEW_TOKEN], "remove force-new-cluster"),
            ("data-dir: [", &[NEW_TOKEN], "would not start with"),
        ] {
            let error = resolved(dir.path(), settings, words).unwrap_err();
            assert!(error.contains(expected), "{settings} {words:?}: {error}");
        }
    }

    #[test]
    fn a_list_that_the_backup_contradicts_leaves_no_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        fs::write(path("s.db"), crate::test_files::snapshot()).unwrap();
        fs::write(path("f"), format!("data-dir: {}\njoin: http://127.0.0.1:1", path("d"))).unwrap();
        let restore = |more: &[&str]| {
            let given = flags(&[&["--config-file", &path("f"), NEW_TOKEN], more].concat());
            let Resolved { flags, file_list } = resolve(&given, &*files::disk(), Origin::Snapshot).unwrap();
            super::super::Restore::from_flags(path("s.db"), &flags)
                .unwrap()
                .checking(file_list)
                .run(files::disk())
        };

        let error = restore(&[]).unwrap_err().text.unwrap();
        assert!(error.contains("--initial-cluster ") && error.contains("=http://"), "{error}");
        assert!(!dir.path().join("d").exists());

        restore(&["--initial-cluster=default=http://localhost:2380"]).unwrap();
    }

    #[test]
    fn the_printed_commands_make_room_and_keep_all_old_data() {
        let dir = tempfile::tempdir().unwrap();
        let settings = "data-dir: DIR/my data/\nwal-dir: DIR/wal";
        for old in ["my data/member", "my data.old-1/member", "wal/segment"] {
            fs::create_dir_all(dir.path().join(old)).unwrap();
        }

        let error = resolved(dir.path(), settings, &[NEW_TOKEN]).unwrap_err();
        for command in error.lines().filter(|line| line.starts_with("  mv ")) {
            assert!(std::process::Command::new("sh").args(["-c", command]).status().unwrap().success());
        }

        resolved(dir.path(), settings, &[NEW_TOKEN]).unwrap();
        for kept in ["my data.old-2/member", "my data.old-1/member", "wal.old-1/segment"] {
            assert!(dir.path().join(kept).exists(), "{kept}");
        }
    }
}
