//! Decides whether a restore may use the member list of a configuration file.
//!
//! A member ignores that list after its first start, so the files of one cluster often disagree. Members that are
//! restored with different lists form separate clusters, or none. Each restore sees only one file, so it compares that
//! file with the members in the backup, which is the same on all machines.
//!
//! | The file has | It is accepted if |
//! |---|---|
//! | A list | The list has exactly the peer URLs of the backup's members |
//! | No list | The file's own member is the only one in the backup |
//! | `join` or discovery | Never, because the member has peers that the file does not name |

use std::collections::BTreeSet;

use backend::BucketId;
use config::Config;
use gotext::shell_word;
use membership::{InitialCluster, Member};

use crate::failure::Failure;
use crate::server_config;

/// What a configuration file says about the members of the cluster.
#[derive(Debug)]
pub struct FileList {
    path: String,
    kind: Kind,
    /// The members that the restore would create. Without a list, that is the file's own member.
    pub(super) members: InitialCluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Listed,
    Missing,
    Discovered,
}

impl FileList {
    /// `written` has the file's own values, and `config` also the defaults of this machine.
    pub(super) fn new(written: &Config, config: &Config) -> Result<Self, Failure> {
        let list = &written.initial_cluster;
        let kind = if server_config::discovery_key(written).is_some() {
            Kind::Discovered
        } else if list.is_empty() || *list == Config::default().initial_cluster {
            Kind::Missing
        } else {
            Kind::Listed
        };

        let members = match kind {
            Kind::Listed => InitialCluster::parse(list)?,
            Kind::Missing | Kind::Discovered => {
                InitialCluster::parse(&config.initial_cluster_from_name(&config.name))?
            }
        };
        Ok(Self { path: config.config_file.clone(), kind, members })
    }

    /// Compares the list with the members in the backup's database, and prints it if it is accepted.
    pub fn check(&self, backup: &bolt::ReadTx) -> Result<(), Failure> {
        let stored = stored_members(backup)?;
        if !self.is_accepted(&stored) {
            return Err(Failure::error(self.refusal(&stored)));
        }

        announce(&self.members);
        Ok(())
    }

    fn is_accepted(&self, stored: &[Member]) -> bool {
        let in_file: BTreeSet<BTreeSet<_>> =
            self.members.iter().map(|(_, urls)| urls.iter().collect()).collect();
        let in_backup: BTreeSet<BTreeSet<_>> =
            stored.iter().map(|member| member.peer_urls.iter().collect()).collect();
        self.kind != Kind::Discovered && in_file == in_backup
    }

    fn refusal(&self, stored: &[Member]) -> String {
        let in_file = match self.kind {
            Kind::Listed => self.members.to_string(),
            Kind::Missing | Kind::Discovered => "no initial-cluster".to_owned(),
        };

        let in_backup = as_list(stored.iter());
        // A member that has never started may not exist, and would count towards the quorum.
        let started = as_list(stored.iter().filter(|member| member.is_started()));

        format!(
            "{} does not list the members of the backup, so the restored members might not form one cluster.\n  \
             The file has:   {in_file}\n  \
             The backup has: {in_backup}\n\
             Pass the same --initial-cluster, with all members at their current addresses, to every restore, and repeat \
             any restore that has already succeeded. If the members have not changed since the backup, add:\n  --initial-cluster {}",
            self.path,
            shell_word(&started)
        )
    }
}

/// Formats members like `--initial-cluster`.
fn as_list<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let mut pairs = Vec::new();
    for member in members {
        let name = if member.is_started() { member.attributes.name.as_str() } else { "(unstarted)" };
        pairs.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }

    pairs.sort();
    pairs.join(",")
}

/// Prints the list that the user must compare between the machines.
pub(super) fn announce(members: &InitialCluster) {
    eprintln!("Members of the restored cluster: {members}");
}

fn stored_members(tx: &bolt::ReadTx) -> Result<Vec<Member>, Failure> {
    let Some(bucket) = tx.bucket(BucketId::Members.name())? else { return Ok(Vec::new()) };

    let mut members = Vec::new();
    for record in bucket.iter() {
        let (_, json) = record?;
        members.push(Member::from_json(json.data().unwrap_or_default()).map_err(|error| {
            Failure::error(format!("cannot read the members of the backup: {error}. Pass --initial-cluster"))
        })?);
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "m1=http://a:1";
    const THREE: &str = "m1=http://a:1,m2=http://b:1,m3=http://c:1";

    fn file(line: &str) -> FileList {
        let text = format!("name: m1\ninitial-advertise-peer-urls: http://a:1\n{line}");
        let written = server_config::parse_as_written("f", text.as_bytes()).unwrap();
        FileList::new(&written, &server_config::parse("f", text.as_bytes()).unwrap()).unwrap()
    }

    fn stored(list: &str) -> Vec<Member> {
        InitialCluster::parse(list).unwrap().members("token").unwrap()
    }

    #[test]
    fn only_a_list_that_all_files_can_be_expected_to_have_is_accepted() {
        for (line, backup, expected) in [
            ("initial-cluster: m3=http://c:1,m1=http://a:1,renamed=http://b:1", THREE, true),
            ("initial-cluster: m1=http://a:1,m2=http://b:1", "x=http://x:1", false),
            ("initial-cluster: m1=http://a:1", "x=http://x:1,y=http://y:1,z=http://z:1", false),
            ("initial-cluster: m1=http://a:1", THREE, false),
            ("initial-cluster: m1=http://a:1,m2=http://b:1", ONE, false),
            ("initial-cluster: m1=http://a:1,m2=http://b:1,m3=http://moved:1", THREE, false),
            ("initial-cluster: m1=http://a:1,m1=http://b:1,m3=http://c:1", THREE, false),
            ("", ONE, true),
            ("", "x=http://x:1", false),
            ("", THREE, false),
            ("initial-cluster:", "x=http://x:1,y=http://y:1", false),
            ("initial-cluster: ''", THREE, false),
            ("join: http://x:2", "x=http://x:1", false),
            ("discovery-srv: example.com", THREE, false),
        ] {
            assert_eq!(file(line).is_accepted(&stored(backup)), expected, "{line} with {backup}");
        }
    }

    #[test]
    fn a_refusal_has_both_lists_and_the_flag() {
        let text = file("initial-cluster: m1=http://a:1").refusal(&stored(THREE));

        assert!(text.contains(&format!("The file has:   {ONE}\n  The backup has: {THREE}\n")), "{text}");
        assert!(text.ends_with(&format!("--initial-cluster {}", shell_word(THREE))), "{text}");
    }

    #[test]
    fn the_suggested_flag_leaves_out_a_member_that_has_never_started() {
        let mut members = stored(ONE);
        members.push(Member::new(types::MemberId(2), vec!["http://b:1".to_owned()]));

        let text = file("").refusal(&members);

        assert!(text.contains("(unstarted)=http://b:1"), "{text}");
        assert!(text.ends_with(&format!("--initial-cluster {}", shell_word(ONE))), "{text}");
    }
}
