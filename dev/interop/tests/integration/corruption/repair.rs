//! Tests quarantine and repair from peers and from the archive, with real processes.
//!
//! `RETCD_DAMAGE_ROUNDS` sets the number of damages in the first test. With 8 or more, each kind occurs.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use interop::cluster::{Cluster, WAIT_TIMEOUT, ask, ctl, eventually, hash, status};
use interop::ctl::Ctl;
use interop::http::request;
use interop::member::{Member, remove_checksums};
use interop::programs::{oracle, retcd_binary, subject};
use interop::scripts::put;
use interop::utl::Utl;
use proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse};

use crate::corruption::page_checksums::{count_records, database, with_scrub};
use crate::space::recovery::{is_refused, value_of};

/// The tests' files have no data after this offset.
const USED_BYTES: u64 = 16 << 20;
pub const PAGE: usize = 4096;

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlipWal,
    FlipValue,
    ZeroPageOfLongValue,
    CutWal,
    Truncate,
    Delete,
    OldDatabase,
    /// The meta pages are current, and all other pages are those of an earlier commit.
    OldPages,
}

/// The first repair replaces the WAL, so the later ones need a peer.
const DAMAGES: [Damage; 8] = [
    Damage::FlipWal,
    Damage::FlipValue,
    Damage::ZeroPageOfLongValue,
    Damage::CutWal,
    Damage::Truncate,
    Damage::Delete,
    Damage::OldDatabase,
    Damage::OldPages,
];

/// The keys and values that the cluster has acknowledged.
#[derive(Default)]
struct Written(BTreeMap<String, String>);

impl Written {
    /// Writes a long value that repeats the returned text, and then enough entries for a Raft snapshot.
    fn write(&mut self, member: &Member, round: usize) -> anyhow::Result<String> {
        let mark = format!("<value of round {round}>");
        let small = (0..12).map(|number| (format!("{round}/{number}"), "v".repeat(400)));
        for (key, value) in [(format!("{round}/long"), mark.repeat(800))].into_iter().chain(small) {
            eventually("a write succeeds", || {
                Ok(ask::<PutResponse>(member, "/etcdserverpb.KV/Put", &put(&key, &value)).is_ok())
            })?;
            self.0.insert(key, value);
        }
        Ok(mark)
    }

    /// Returns whether the member answers a read of all keys. A wrong answer is an error.
    fn is_served_by(&self, member: &Member) -> anyhow::Result<bool> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let Ok(found) = ask::<RangeResponse>(member, "/etcdserverpb.KV/Range", &all) else {
            return Ok(false);
        };
        let expected = self.0.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes()));
        ensure!(found.kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])).eq(expected), "a wrong answer");
        Ok(true)
    }

    /// Reads from the member until it has made `repairs` repairs and serves again. Starts it if it has exited.
    fn await_repair(&self, member: &mut Member, repairs: usize) -> anyhow::Result<()> {
        let waited = eventually("the member is repaired", || {
            if member.check_alive().is_err() {
                member.spawn()?;
            }
            let is_repaired = count_records(member, REPAIRED) >= repairs;
            Ok(self.is_served_by(member)? && is_repaired)
        });
        waited.with_context(|| member.log_tail())
    }
}

pub const REPAIRED: &str = "repaired this member";

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len().min(USED_BYTES) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

pub fn overwrite(path: &Path, offset: usize, bytes: &[u8]) -> anyhow::Result<()> {
    Ok(std::fs::OpenOptions::new().write(true).open(path)?.write_all_at(bytes, offset as u64)?)
}

/// Returns the offset of each long value that repeats `mark` in a file.
fn find(path: &Path, mark: &str) -> anyhow::Result<Vec<usize>> {
    let (bytes, mark) = (read(path)?, mark.as_bytes());
    let starts = |at: &usize| bytes[*at..].starts_with(mark) && !bytes[..*at].ends_with(mark);
    let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] == b'<').filter(starts).collect();
    ensure!(!places.is_empty(), "the value is not in {}", path.display());
    Ok(places)
}

fn flip(path: &Path, mark: &str) -> anyhow::Result<()> {
    find(path, mark)?.into_iter().try_for_each(|at| overwrite(path, at, b"="))
}

fn last_segment(member: &Member) -> anyhow::Result<PathBuf> {
    let files = std::fs::read_dir(member.data_dir().join("member/wal"))?.flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|kind| kind == "wal")).max().context("a segment")
}

/// Makes the member commit its database. The Hash call does that.
pub fn commit(member: &Member) -> anyhow::Result<()> {
    use proto::etcdserverpb::{HashRequest, HashResponse};
    ask::<HashResponse>(member, "/etcdserverpb.Maintenance/Hash", &HashRequest {}).map(drop)
}

fn inject(member: &mut Member, damage: Damage, mark: &str, old: &[u8]) -> anyhow::Result<()> {
    if !matches!(damage, Damage::FlipValue | Damage::ZeroPageOfLongValue) {
        member.kill()?;
        return change_files(member, damage, mark, old);
    }
    // Unlike a failing disk, the test also changes the cached page, which the member may have verified already.
    let found = count_records(member, "found a damaged page");
    change_files(member, damage, mark, old)?;
    eventually("the scrub finds it", || Ok(count_records(member, "found a damaged page") > found))
}

fn change_files(member: &Member, damage: Damage, mark: &str, old: &[u8]) -> anyhow::Result<()> {
    let db = database(member);
    match damage {
        Damage::FlipValue => flip(&db, mark),
        Damage::ZeroPageOfLongValue => {
            find(&db, mark)?.into_iter().try_for_each(|at| overwrite(&db, (at / PAGE + 1) * PAGE, &[0; PAGE]))
        }
        Damage::FlipWal => flip(&last_segment(member)?, mark),
        Damage::CutWal => {
            let segment = last_segment(member)?;
            overwrite(&segment, find(&segment, mark)?[0], &vec![0; 1 << 20])
        }
        Damage::Truncate => Ok(std::fs::OpenOptions::new().write(true).open(db)?.set_len(3 * PAGE as u64)?),
        Damage::Delete => Ok(std::fs::remove_file(db)?),
        Damage::OldDatabase => Ok(std::fs::write(db, old)?),
        Damage::OldPages => {
            let mut pages = old[2 * PAGE..].to_vec();
            pages.resize(read(&db)?.len() - 2 * PAGE, 0);
            overwrite(&db, 2 * PAGE, &pages)
        }
    }
}

/// Waits until the member's WAL has a Raft snapshot after all writes so far.
fn await_snapshot(member: &Member, after: u64) -> anyhow::Result<()> {
    eventually("a Raft snapshot", || {
        let saved = crate::support::records(member)
            .iter()
            .filter_map(|record| record["snapshot-index"].as_u64())
            .max();
        Ok(saved > Some(after))
    })
}

#[test]
fn one_of_three_members_repairs_any_damage() -> anyhow::Result<()> {
    let rounds = std::env::var("RETCD_DAMAGE_ROUNDS").map_or(Ok(4), |rounds| rounds.parse())?;
    let program = with_scrub();
    let mut cluster = Cluster::start(&[&program, &program, &program], &["--snapshot-count=10"])?;
    let mut written = Written::default();
    for (round, damage) in DAMAGES.into_iter().cycle().take(rounds).enumerate() {
        if round % 3 == 1 {
            cluster.move_leader(0)?;
        }
        let [victim, other, _] = &mut cluster.members[..] else { unreachable!() };
        commit(victim)?;
        let (old, old_index) = (read(&database(victim))?, status(victim)?.raft_index);
        let mark = written.write(other, round)?;
        eventually("the member has all writes", || written.is_served_by(victim))?;
        await_snapshot(victim, old_index)?;
        commit(victim)?;
        let repairs = count_records(victim, REPAIRED);
        inject(victim, damage, &mark, &old)?;
        written.await_repair(victim, repairs + 1).with_context(|| format!("round {round}: {damage:?}"))?;
        // Reset the daily limit.
        std::fs::remove_file(victim.data_dir().join("member/repairs"))?;
        cluster.settle()?;
    }
    let [victim, others @ ..] = &cluster.members[..] else { unreachable!() };
    ensure!(others.iter().all(|other| count_records(other, REPAIRED) == 0));
    ensure!(count_records(victim, "restarting the member in this process") > 0);
    Ok(())
}

/// The third member has no quorum, and so serves no clients, but it provides its database. The damaged databases must
/// still show their last applied entries, because nothing else confirms that the WALs are complete.
#[test]
fn two_damaged_databases_are_replaced_without_a_leader() -> anyhow::Result<()> {
    let program = subject();
    let mut cluster = Cluster::start(&[&program, &program, &program], &["--snapshot-count=10"])?;
    let mut written = Written::default();
    let mut marks = Vec::new();
    for number in 0..2 {
        // After this repair, the member's WAL no longer starts at the first entry.
        let mark = written.write(&cluster.members[2], number)?;
        cluster.settle()?;
        commit(&cluster.members[number])?;
        inject(&mut cluster.members[number], Damage::FlipWal, &mark, &[])?;
        written.await_repair(&mut cluster.members[number], 1)?;
        marks.push(mark);
    }
    written.write(&cluster.members[2], 2)?;
    for member in &mut cluster.members[..2] {
        member.kill()?;
        change_files(member, Damage::ZeroPageOfLongValue, &marks[0], &[])?;
    }
    cluster.members[..2].iter_mut().try_for_each(Member::spawn)?;
    cluster.members[..2].iter_mut().try_for_each(|member| written.await_repair(member, 2))?;
    cluster.settle()
}

/// The member that is behind and the member that has lost entries must not elect a leader. The repair works beside an
/// etcd member, and etcd starts on the replaced WAL.
#[test]
fn a_member_with_a_cut_wal_waits_for_a_quorum_of_the_others() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&oracle(), &subject(), &subject()], &[])?;
    cluster.move_leader(0)?;
    let [leader, cut, behind] = &mut cluster.members[..] else { unreachable!() };
    behind.stop()?;
    let mut written = Written::default();
    let mark = written.write(leader, 0)?;
    eventually("the member has all writes", || written.is_served_by(cut))?;
    commit(cut)?;
    leader.kill()?;
    inject(cut, Damage::CutWal, &mark, &[])?;
    behind.spawn()?;
    cut.spawn()?;
    eventually("it waits", || Ok(count_records(cut, "waiting for another member") > 0))?;
    ensure!(count_records(cut, REPAIRED) == 0);

    leader.spawn()?;
    written.await_repair(cut, 1)?;
    eventually("the member that was behind has all writes", || written.is_served_by(behind))?;
    cut.stop()?;
    cut.use_program(&oracle());
    cut.run()?;
    ensure!(written.is_served_by(cut)?);
    cluster.settle()
}

#[test]
fn a_member_with_a_wrong_hash_is_quarantined_until_a_quorum_agrees_with_it() -> anyhow::Result<()> {
    let mut without_repair = subject();
    without_repair.args.push("--self-repair=off".to_owned());
    // Enabling etcd's check must not disable the comparison that leads to quarantine.
    let flags = ["--corrupt-check-time=1h"];
    let mut cluster = Cluster::start(&[&subject(), &without_repair, &without_repair], &flags)?;
    let mut written = Written::default();
    let mark = written.write(&cluster.members[1], 0)?;
    cluster.settle()?;
    let header = status(&cluster.members[1])?.header.context("a header")?;
    let (cluster_id, from) = (format!("{:x}", header.cluster_id), format!("{:x}", header.member_id));
    let headers = [("X-Etcd-Cluster-ID", &*cluster_id), ("X-Server-From", &*from)];
    let victim = &mut cluster.members[0];
    let marker = victim.data_dir().join("member/quarantine");
    ensure!(request(&victim.peer_authority(), "POST", "/retcd/database", &headers[..1], "")?.status == 403);
    eventually("a copy is refused in the name of a member that needs none", || {
        Ok(request(&victim.peer_authority(), "POST", "/retcd/database", &headers, "")?.status == 403)
    })?;
    victim.stop()?;
    flip(&database(victim), &mark)?;
    let mut bytes = std::fs::read(database(victim))?;
    remove_checksums(&mut bytes);
    std::fs::write(database(victim), bytes)?;
    victim.run()?;
    // The periodic comparison may quarantine the member first.
    eventually("the member leads", || Ok(marker.exists() || cluster.request_transfer(0).is_ok()))?;

    // Ask for a comparison as a peer would, instead of waiting for the periodic one.
    let [victim, other, _] = &mut cluster.members[..] else { unreachable!() };
    eventually("the member is quarantined", || {
        request(&victim.peer_authority(), "POST", "/retcd/compare", &headers, "")?;
        Ok(marker.exists())
    })?;
    let own = status(victim)?.header.context("a header")?.member_id;
    eventually("it gives up leadership", || Ok(![0, own].contains(&status(other)?.leader)))?;

    victim.kill()?;
    victim.spawn()?;
    eventually("it starts", || Ok(status(victim).is_ok()))?;
    let probe = |path| Ok::<_, anyhow::Error>(request(&victim.authority(), "GET", path, &[], "")?.status);
    ensure!((probe("/readyz")?, probe("/livez")?, probe("/health?serializable=true")?) == (503, 200, 200));
    ensure!(!written.is_served_by(victim)? && value_of(victim, "retcd_member_quarantined ")? == 1.0);
    ensure!(status(victim)?.errors.iter().any(|error| error.contains("quarantined")));

    // The value that differs is overwritten, and leaves the history.
    written.write(other, 0)?;
    let revision = status(other)?.header.context("a header")?.revision.to_string();
    ctl(other).run(&["compaction", "--physical", &revision, "--command-timeout=60s"])?.success()?;
    written.write(other, 1)?;
    eventually("the quarantine ends", || {
        request(&victim.peer_authority(), "POST", "/retcd/compare", &headers, "")?;
        written.is_served_by(victim)
    })?;
    ensure!(!marker.exists() && count_records(victim, REPAIRED) == 0);
    cluster.settle()
}

#[test]
fn a_quarantined_member_without_a_source_keeps_voting_and_raises_no_new_alarm() -> anyhow::Result<()> {
    use proto::etcdserverpb::{DefragmentRequest, DefragmentResponse};
    let mut small = subject();
    small.args.push("--quota-backend-bytes=1000000".to_owned());
    let mut cluster = Cluster::start(&[&small, &oracle(), &oracle()], &[])?;
    let mark = Written::default().write(&cluster.members[1], 0)?;
    cluster.settle()?;
    let [victim, other, _] = &mut cluster.members[..] else { unreachable!() };
    eventually("it raises an alarm while it is sound", || Ok(is_refused(victim, "large", 100_000)))?;
    commit(victim)?;
    // The bit in the database could be corrected, but the member would not start again on this WAL.
    flip(&last_segment(victim)?, &mark)?;
    flip(&database(victim), &mark)?;
    // A defragmentation verifies every page.
    ensure!(
        ask::<DefragmentResponse>(victim, "/etcdserverpb.Maintenance/Defragment", &DefragmentRequest {})
            .is_err()
    );
    eventually("it is quarantined", || Ok(value_of(victim, "retcd_member_quarantined ")? == 1.0))?;
    eventually("it explains why its alarm lasts", || {
        Ok(count_records(victim, "writes are refused, and this member compacts no history") == 1)
    })?;
    ensure!(value_of(victim, "retcd_space_recovery_blocked ")? == 1.0);
    let revision = status(other)?.header.context("a header")?.revision.to_string();
    ctl(other).run(&["compaction", "--physical", &revision])?.success()?;
    ctl(other).run(&["alarm", "disarm"])?.success()?;
    let full_size = status(victim)?.db_size;
    let large = put("large", &"v".repeat(100_000));
    let write = || {
        eventually("a write succeeds", || {
            Ok(ask::<PutResponse>(other, "/etcdserverpb.KV/Put", &large).is_ok())
        })
    };
    (0..30).try_for_each(|_| write())?;
    eventually("it has declined to correct the bit", || {
        victim.check_alive()?;
        Ok(count_records(victim, "failed to repair the database") > 3)
    })?;
    ensure!(status(victim)?.db_size > full_size + 1_000_000 && status(other)?.errors.is_empty());
    write()?;

    // Upstream's client repeats a refused write on its other endpoint.
    let both = Ctl { endpoint: format!("{},{}", victim.client_url(), other.client_url()), ..ctl(other) };
    for command in [&["put", "key", "value"][..], &["del", "key"], &["lease", "grant", "60"]].repeat(3) {
        both.run(&[command, &["--command-timeout=60s"]].concat())?.success()?;
    }
    Ok(())
}

#[test]
fn a_single_member_without_a_repair_accepts_no_voter_until_its_damage_is_compacted() -> anyhow::Result<()> {
    let mut member = Member::start(&with_scrub(), &["--self-repair=off"])?;
    let mut written = Written::default();
    let mark = written.write(&member, 0)?;
    commit(&member)?;
    inject(&mut member, Damage::FlipValue, &mark, &[])?;

    let peer_url = format!("--peer-urls=http://127.0.0.1:{}", interop::member::free_port()?);
    let add_voter = || ctl(&member).run(&["member", "add", "new", &peer_url, "--command-timeout=60s"]);
    let compact = || {
        let revision = status(&member)?.header.context("a header")?.revision.to_string();
        ctl(&member).run(&["compaction", "--physical", &revision, "--command-timeout=60s"])
    };
    eventually("the voter is refused", || {
        Ok(add_voter()?.stderr.contains("no other voter can send a snapshot"))
    })?;
    ensure!(compact()?.stderr.contains("damaged page") && member.log_tail().contains("0/long"));

    written.write(&member, 0)?;
    compact()?.success()?;
    ensure!(written.is_served_by(&member)? && value_of(&member, "retcd_backend_damaged_pages ")? == 0.0);
    add_voter()?.success().map(drop)
}

#[test]
fn the_restart_for_a_repair_waits_for_key_files_and_skips_the_initial_corruption_check() -> anyhow::Result<()>
{
    const INITIAL_CHECK: &str = "starting initial corruption check";
    let keys = tempfile::tempdir()?;
    let key = keys.path().join("jwt.key");
    std::fs::write(&key, "secret")?;
    let token = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let mut member = Member::start(&with_scrub(), &[&token, "--feature-gates=InitialCorruptCheck=true"])?;
    let process = member.pid();

    let mut written = Written::default();
    let mark = written.write(&member, 0)?;
    commit(&member)?;
    std::fs::remove_file(&key)?;
    inject(&mut member, Damage::FlipValue, &mark, &[])?;
    eventually("the member explains why it waits", || {
        Ok(member.log_tail().contains("could not start again"))
    })?;
    member.check_alive()?;

    std::fs::write(&key, "secret")?;
    written.await_repair(&mut member, 1)?;
    ensure!(member.pid() == process && count_records(&member, INITIAL_CHECK) == 0, "{}", member.log_tail());

    member.stop()?;
    member.run()?;
    ensure!(count_records(&member, INITIAL_CHECK) == 1);
    Ok(())
}

#[test]
fn a_single_member_repairs_its_wal_while_running_and_its_database_from_the_archive() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let url = format!("file://{}", archive.path().display());
    let mut member = Member::start(&with_scrub(), &["--backup-url", &url])?;
    let etcdctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    let mut written = Written::default();
    let mark = written.write(&member, 0)?;
    etcdctl.run(&["backup", "now"])?.success()?;
    flip(&last_segment(&member)?, &mark)?;
    eventually("the WAL is repaired", || {
        Ok(count_records(&member, "took a damaged file out of the WAL") == 1)
    })?;

    let mark = written.write(&member, 1)?;
    etcdctl.run(&["backup", "mark", "written"])?.success()?;
    let restore = ["backup", "restore", &url, "--to-mark=written", "--dry-run"];
    let etcdutl = Utl { program: retcd_binary("etcdutl") };
    eventually("the writes are uploaded", || Ok(etcdutl.run(member.dir(), &restore)?.code == 0))?;
    commit(&member)?;
    let before = hash(&member)?;
    inject(&mut member, Damage::ZeroPageOfLongValue, &mark, &[])?;
    written.await_repair(&mut member, 1)?;
    inject(&mut member, Damage::Delete, "", &[])?;
    written.await_repair(&mut member, 2)?;
    ensure!(hash(&member)? == before);
    eventually("the kept files are reported", || {
        Ok(value_of(&member, "retcd_kept_damaged_files_bytes ")? > 0.0)
    })?;

    // The limit of three repairs a day is reached.
    inject(&mut member, Damage::Delete, "", &[])?;
    member.spawn()?;
    ensure!(!member.wait_end(WAIT_TIMEOUT)?.success() && member.log_tail().contains("salvage"));
    Ok(())
}
