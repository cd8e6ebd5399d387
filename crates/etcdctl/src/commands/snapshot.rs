//! The `snapshot save` command.
//!
//! The file appears under its final name only when it is complete and durable: it is written to `<name>.part`, fsynced
//! and renamed. A pipe, a device or a redirected standard output is written to directly.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use client::proto::etcdserverpb as pb;
use client::{Client, Snapshot};
use etcdutl::flushing_writer::FlushingWriter;
use gotext::{GoDuration, shell_word};
use types::os_reason;

use super::endpoint::ask_each;
use crate::background_writer::BackgroundWriter;
use crate::failure::{Failure, INTERRUPTED};
use crate::log::{Field, Level, log};
use crate::partial_file::PartialFile;
use crate::print::{OutputVersion, say};
use crate::session::{Session, Settings};
use crate::snapshot_target::Target;
use backup::snapshot_file::Layout;
use cli::progress::Progress;
use cli::text::lossy;

pub async fn save(session: &mut Session) -> Result<(), Failure> {
    let [name] = &session.invocation.args[..] else {
        return Err(Failure::arguments("snapshot save expects one argument <filename>"));
    };
    let name = name.clone();
    let settings = of_one_member(session.settings()?).await?.logging_as("client");
    let path = PathBuf::from(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(&name));
    let target = Target::of(&path).map_err(failed)?;
    let version = fetch(&settings, &path, &target).await?;
    let mut lines = format!("Snapshot saved at {}", lossy(&name));
    if !version.is_empty() && settings.printer.version == OutputVersion::V3_7 {
        lines.push_str(&format!("\nServer version {version}"));
    }
    match target {
        Target::NewFile => say(lines),
        // A pipe may be stdout too. These lines must not be appended to the snapshot.
        Target::Pipe | Target::RedirectedOutput(_) => eprintln!("{lines}"),
    }
    Ok(())
}

fn failed(text: impl ToString) -> Failure {
    Failure::new(INTERRUPTED, text)
}

/// Selects the endpoint to take the snapshot from. Upstream etcdctl fails if several endpoints are given. retcd instead
/// chooses the member with the highest applied index, so that a backup job keeps working when a member is down.
async fn of_one_member(settings: Settings) -> Result<Settings, Failure> {
    let endpoints = settings.options.endpoints.clone();
    if endpoints.len() < 2 {
        return Ok(settings);
    }
    let (answers, unanswered) = ask_each(&settings, endpoints, pb::StatusRequest::default()).await?;
    let Some(endpoint) = newest(&answers)? else {
        return Err(failed(unanswered.into_iter().next().map(|(_, error)| error).unwrap_or_default()));
    };
    if !is_current(&answers, endpoint) {
        return Err(failed(format!(
            "{endpoint} has no leader, so its snapshot may lack recent writes. To save it anyway, repeat the command \
             with only this endpoint: --endpoints={}",
            shell_word(endpoint)
        )));
    }

    for (silent, error) in &unanswered {
        eprintln!("Warning: {silent} did not answer ({error}); saving the snapshot of {endpoint}");
    }
    Ok(settings.only(endpoint))
}

/// Returns whether `endpoint` has a leader, or has applied as much as a member that has one.
fn is_current(answers: &[(String, pb::StatusResponse)], endpoint: &str) -> bool {
    let with_leader = || answers.iter().filter(|(_, status)| status.leader != 0);
    let mut chosen = answers.iter().filter(|(name, _)| name == endpoint);

    chosen.any(|(_, own)| with_leader().any(|(_, other)| other.raft_applied_index <= own.raft_applied_index))
}

/// Returns whether the member that sent `status` has a CORRUPT alarm raised against it.
pub fn is_corrupt(status: &pb::StatusResponse) -> bool {
    let own = format!("memberID:{}", status.header.map_or(0, |header| header.member_id));
    status.errors.iter().any(|error| error.split_whitespace().eq([&own[..], "alarm:CORRUPT"]))
}

/// Returns the first endpoint with the highest applied index. Voting members are preferred to learners, and corrupt
/// members are chosen last.
pub fn newest(answers: &[(String, pb::StatusResponse)]) -> Result<Option<&str>, Failure> {
    let cluster = |status: &pb::StatusResponse| status.header.map(|header| header.cluster_id);
    if answers.windows(2).any(|pair| cluster(&pair[0].1) != cluster(&pair[1].1)) {
        let endpoints: Vec<_> = answers.iter().map(|(endpoint, _)| &endpoint[..]).collect();
        return Err(failed(format!(
            "{} belong to different clusters: specify only one",
            endpoints.join(", ")
        )));
    }
    let progress = |(_, status): &&(String, pb::StatusResponse)| {
        (!is_corrupt(status), !status.is_learner, status.raft_applied_index)
    };
    Ok(answers.iter().rev().max_by_key(progress).map(|(endpoint, _)| &endpoint[..]))
}

/// Converts an error from opening the snapshot stream. Upstream prints the full gRPC status, except for a timeout.
fn not_opened(error: client::Error) -> Failure {
    match error {
        client::Error::DeadlineExceeded => failed(error),
        error => failed(error.status_text()),
    }
}

async fn fetch(settings: &Settings, path: &Path, target: &Target) -> Result<String, Failure> {
    let endpoints = &settings.options.endpoints;
    let [endpoint] = &endpoints[..] else {
        let all = endpoints.join(" ");
        return Err(failed(format!("snapshot must be requested to one selected node, not multiple [{all}]")));
    };
    let client = settings.connect().await.map_err(|failure| match failure.code {
        crate::failure::BAD_CONNECTION => Failure { code: INTERRUPTED, ..failure },
        _ => failure,
    })?;
    if settings.explicit_timeout {
        settings.reach(&client).await.map_err(failed)?;
    }
    let client = settings.limited_if_asked(&client);

    match target {
        Target::NewFile => write_and_rename(&client, endpoint, path, settings).await,
        Target::Pipe => {
            let pipe = OpenOptions::new().write(true).open(path).map_err(failed)?;
            write_directly(&client, pipe, settings).await
        }
        Target::RedirectedOutput(file) => {
            let version = write_directly(&client, file.try_clone().map_err(failed)?, settings).await?;
            file.sync_all().map_err(not_synced)?;
            Ok(version)
        }
    }
}

fn not_synced(error: std::io::Error) -> Failure {
    failed(format!("could not fsync snapshot: {}", os_reason(&error)))
}

/// Returns the snapshot's storage version.
async fn write_directly(client: &Client, mut file: File, settings: &Settings) -> Result<String, Failure> {
    let mut snapshot = client.snapshot().await.map_err(not_opened)?;
    copy(&mut snapshot, move |bytes| file.write_all(bytes), settings).await?;
    Ok(snapshot.storage_version().to_owned())
}

/// Returns the snapshot's storage version.
async fn write_and_rename(
    client: &Client,
    endpoint: &str,
    path: &Path,
    settings: &Settings,
) -> Result<String, Failure> {
    let mut part_name = path.as_os_str().to_owned();
    part_name.push(".part");
    let part_path = PathBuf::from(part_name);
    let shown_part = part_path.display().to_string();
    let part = PartialFile::create(&part_path).map_err(|error| {
        failed(format!("could not open {shown_part} (open {shown_part}: {})", os_reason(&error)))
    })?;
    log(Level::Info, None, "created temporary db file", &[("path", Field::Text(&shown_part))]);

    let start = Instant::now();
    let mut snapshot = client.snapshot().await.map_err(not_opened)?;
    log(Level::Info, Some("client"), "opened snapshot stream; downloading", &[]);
    log(Level::Info, None, "fetching snapshot", &[("endpoint", Field::Text(endpoint))]);
    // The file is often on a member's own disk.
    let file = part.file();
    let mut writer = FlushingWriter::at(&part_path, file.clone());
    let size = copy(&mut snapshot, move |bytes| writer.append(bytes), settings).await?;
    log(Level::Info, Some("client"), "completed snapshot read; closing", &[]);
    file.sync_all().map_err(not_synced)?;
    let version = snapshot.storage_version().to_owned();
    let fields = [
        ("endpoint", Field::Text(endpoint)),
        ("size", Field::Text(&gotext::size(size))),
        ("took", Field::Text(&GoDuration::from(start.elapsed()).to_string())),
        ("etcd-version", Field::Text(&version)),
    ];
    log(Level::Info, None, "fetched snapshot", &fields);
    let shown = path.display().to_string();
    fs::rename(&part_path, path).map_err(|error| {
        failed(format!(
            "could not rename {shown_part} to {shown} (rename {shown_part} {shown}: {})",
            os_reason(&error)
        ))
    })?;
    sync_directory(path).map_err(|error| {
        failed(format!("could not fsync the directory of {shown}: {}", os_reason(&error)))
    })?;
    log(Level::Info, None, "saved", &[("path", Field::Text(&shown))]);
    Ok(version)
}

/// Passes the stream to `write` and checks that its length includes a checksum. Returns the size.
async fn copy(
    snapshot: &mut Snapshot,
    write: impl FnMut(&[u8]) -> std::io::Result<()> + Send + 'static,
    settings: &Settings,
) -> Result<u64, Failure> {
    let cannot = |error: String| failed(format!("could not write snapshot: {error}"));
    let mut size = 0u64;
    let mut progress = Progress::start("saving", snapshot.size_bytes());
    let work = async {
        let mut writer = BackgroundWriter::new(write);
        while let Some(piece) = snapshot.next().await.map_err(|error| cannot(error.to_string()))? {
            size += piece.len() as u64;
            progress.advance(piece.len() as u64);
            writer.push(piece).await.map_err(|error| cannot(os_reason(&error)))?;
        }
        writer.finish().await.map_err(|error| cannot(os_reason(&error)))
    };
    match settings.explicit_timeout {
        false => work.await?,
        true => match tokio::time::timeout(settings.command_timeout, work).await {
            Ok(result) => result?,
            Err(_) => return Err(cannot(client::Error::DeadlineExceeded.to_string())),
        },
    }
    match Layout::of_len(size) {
        Layout::WithChecksum => Ok(size),
        _ => Err(failed(format!("sha256 checksum not found [bytes: {size}]"))),
    }
}

/// Fsyncs the parent directory to make the rename durable. Only an error of the disk counts, because some
/// directories cannot be opened, and some file systems do not support this.
fn sync_directory(path: &Path) -> std::io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(parent).and_then(|directory| directory.sync_all()) {
        Err(error) if env::is_media_error(&error) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup job succeeded for as long as it reached only members that were cut off.
    #[test]
    fn a_member_without_a_leader_is_not_chosen_unless_it_is_up_to_date() {
        let answer = |endpoint: &str, leader, raft_applied_index| {
            (endpoint.to_owned(), pb::StatusResponse { leader, raft_applied_index, ..Default::default() })
        };

        for (answers, expected) in [
            (vec![answer("a", 0, 9)], false),
            (vec![answer("a", 0, 9), answer("b", 0, 7)], false),
            (vec![answer("a", 0, 9), answer("learner", 1, 12)], false),
            (vec![answer("a", 0, 9), answer("b", 1, 9)], true),
            (vec![answer("a", 1, 9), answer("learner", 1, 12)], true),
        ] {
            assert_eq!(is_current(&answers, "a"), expected, "{answers:?}");
        }
    }

    /// Backup scripts list all members, because one of them may be down.
    #[test]
    fn of_several_members_the_newest_is_saved() {
        let answer = |endpoint: &str, cluster_id, raft_applied_index, is_learner| {
            let header = Some(pb::ResponseHeader { cluster_id, ..Default::default() });
            (
                endpoint.to_owned(),
                pb::StatusResponse { header, raft_applied_index, is_learner, ..Default::default() },
            )
        };
        let (behind, first, second, learner) = (
            answer("a", 1, 7, false),
            answer("b", 1, 9, false),
            answer("c", 1, 9, false),
            answer("d", 1, 10, true),
        );
        let mut corrupt = answer("f", 1, 11, false);
        corrupt.1.errors = vec!["memberID:0 alarm:CORRUPT ".to_owned()];
        assert_eq!(newest(&[corrupt, behind.clone()]), Ok(Some("a")));
        assert_eq!(newest(&[behind.clone(), first, second, learner]), Ok(Some("b")));
        assert_eq!(newest(&[]), Ok(None));
        assert_eq!(
            newest(&[behind, answer("e", 2, 9, false)]),
            Err(failed("a, e belong to different clusters: specify only one"))
        );
    }
}
