//! The commands and flags of etcdutl.

use cli::{Arguments, CommandSpec, FlagSpec, Kind, complete};

use crate::commands::Run;

type Command = CommandSpec<Run>;

const fn command(name: &'static str, arguments: &'static str, run: Run, short: &'static str) -> Command {
    Command::command(name, arguments, run, short)
}

/// The global flags.
static GLOBAL: &[FlagSpec] = &[
    FlagSpec::new("timeout", Kind::Duration, "how long to wait for the lock of a database; 0 waits forever")
        .default("10s"),
    FlagSpec::new("write-out", Kind::Text, "output format: fields, json, protobuf, simple or table")
        .short('w')
        .default("simple")
        .choices(&["fields", "json", "protobuf", "simple", "table"]),
];

const DATA_DIR: FlagSpec =
    FlagSpec::path("data-dir", "data directory of a stopped member (required)").required();
const WAL_DIR: FlagSpec =
    FlagSpec::path("wal-dir", "WAL directory of the member (default: inside the data directory)");

/// The flags of `snapshot restore`.
pub static RESTORE_FLAGS: &[FlagSpec] = &[
    FlagSpec::path("config-file", "the member's configuration file, which supplies its name, peer URLs and directories; requires a new --initial-cluster-token, and --initial-cluster unless the file lists exactly the members of the backup"),
    FlagSpec::path("data-dir", "data directory to create (default: the value of --name followed by .etcd)"),
    FlagSpec::path("wal-dir", "WAL directory to create (default: inside the data directory)"),
    FlagSpec::new(
        "initial-cluster",
        Kind::Text,
        "members of the new cluster, as comma-separated name=peer-url pairs",
    )
    .default("default=http://localhost:2380"),
    FlagSpec::new("initial-cluster-token", Kind::Text, "token that distinguishes the new cluster from other clusters; use the same value for all of its members").default("etcd-cluster"),
    FlagSpec::new("initial-advertise-peer-urls", Kind::Text, "comma-separated peer URLs of this member")
        .default("http://localhost:2380"),
    FlagSpec::new("name", Kind::Text, "name of this member").default("default"),
    FlagSpec::new(
        "skip-hash-check",
        Kind::Bool,
        "do not verify the snapshot's checksum (required for a database copied from a data directory)",
    ),
    FlagSpec::new(
        "initial-memory-map-size",
        Kind::Uint,
        "initial size of the database's memory map in bytes; 0 selects the default",
    )
    .default("10737418240"),
    FlagSpec::new(
        "bump-revision",
        Kind::Uint,
        "number to add to the latest revision; requires --mark-compacted",
    ),
    FlagSpec::new(
        "mark-compacted",
        Kind::Bool,
        "mark all revisions before the bumped revision as compacted; requires --bump-revision",
    ),
];

static SALVAGE_FLAGS: &[FlagSpec] = &[
    FlagSpec::path("data-dir", "data directory to create (required)").required(),
    FlagSpec::path("wal-dir", "WAL directory to create (default: inside the data directory)"),
    FlagSpec::path("source-wal-dir", "WAL directory of the damaged member (default: inside its data directory)"),
    FlagSpec::new("name", Kind::Text, "name of the new member").default("default"),
    FlagSpec::new("initial-advertise-peer-urls", Kind::Text, "comma-separated peer URLs of the new member")
        .default("http://localhost:2380"),
    FlagSpec::new("initial-cluster-token", Kind::Text, "token that distinguishes the new cluster from other clusters")
        .default("etcd-salvaged"),
    FlagSpec::new(
        "bump-revision",
        Kind::Uint,
        "number to add to the highest revision found; the result must exceed every revision that clients have seen",
    )
    .default("1000000000"),
];

static MIGRATE_FLAGS: &[FlagSpec] = &[
    DATA_DIR,
    FlagSpec::new(
        "target-version",
        Kind::Text,
        "storage version to migrate to, as X.Y; 3.5 or later (required)",
    )
    .required(),
    FlagSpec::new(
        "force",
        Kind::Bool,
        "set the storage version even if the migration fails; the files may then be incompatible with that version",
    ),
];

static DOCTOR_FLAGS: &[FlagSpec] = &[
    FlagSpec {
        is_path: true,
        ..FlagSpec::new(
            "data-dir",
            Kind::List,
            "comma-separated data directories of stopped members (required)",
        )
        .required()
    },
    FlagSpec {
        is_path: true,
        ..FlagSpec::new(
            "wal-dir",
            Kind::List,
            "comma-separated WAL directories in the order of --data-dir; leave an entry empty if that WAL is inside \
             its data directory (default: every WAL is inside its data directory)",
        )
    },
];

static FILES: &[FlagSpec] = &[DATA_DIR, WAL_DIR];

static RESET_ROOT_FLAGS: &[FlagSpec] = &[
    DATA_DIR,
    WAL_DIR,
    FlagSpec::new(
        "new-password",
        Kind::Text,
        "new root password (default: $ETCDUTL_NEW_PASSWORD; if that is not set, a prompt or the first line of stdin)",
    ),
    FlagSpec::new("bcrypt-cost", Kind::Uint, "bcrypt cost factor of the password hash, from 4 to 31")
        .default("10"),
];

static AUTH_DISABLE_FLAGS: &[FlagSpec] = &[
    DATA_DIR,
    WAL_DIR,
    FlagSpec::new(
        "on-every-member",
        Kind::Bool,
        "confirm that all members are stopped and that you run this command on each of them",
    ),
];

pub(crate) const IDENTITY: FlagSpec = FlagSpec::path(
    "identity",
    "file with the age private key for an encrypted archive, as written by age-keygen",
);

pub(crate) const SCRATCH_DIR: FlagSpec =
    FlagSpec::path("scratch-dir", "directory for temporary databases (default: $TMPDIR, or /tmp)");

const TIMELINE: FlagSpec = FlagSpec::new("timeline", Kind::Uint, "alias of --line");

static TARGET_FLAGS: &[FlagSpec] = &[
    IDENTITY,
    FlagSpec::new("to-revision", Kind::Uint, "revision to restore to (default: the newest in the archive)"),
    FlagSpec::new(
        "to-time",
        Kind::Text,
        "time to restore to, such as 2026-12-20T09:42:07Z, '5 minutes ago' or the output of the `date` command; local time if it has \
         no zone; a time without a date (10:42) means the last time that the clock showed it",
    ),
    FlagSpec::new(
        "to-mark",
        Kind::Text,
        "mark (named restore point) to restore to, as created by `etcdctl backup mark`",
    ),
    FlagSpec::new(
        "line",
        Kind::Uint,
        "number of the timeline to restore, as shown by `etcdutl backup list`; also available as --timeline (default: the newest)",
    ),
    TIMELINE,
    FlagSpec::path(
        "snapshot-file",
        "write a snapshot file that upstream etcd can restore, instead of a data directory",
    ),
    FlagSpec::new(
        "refuse-gaps",
        Kind::Bool,
        "fail if changes are missing or cannot be verified (default: true, unless $ETCDUTL_REFUSE_GAPS is false)",
    ),
    FlagSpec::new(
        "kubernetes",
        Kind::Bool,
        "raise the revision and mark older revisions as compacted, so that Kubernetes and other clients re-list instead of trusting \
         stale caches; --bump-revision replaces it (default: true for a data directory, false for --snapshot-file)",
    ),
    FlagSpec::new(
        "inspect",
        Kind::Bool,
        "restore a copy for inspection, which keeps its revisions and history, and never writes to a backup archive",
    ),
    FlagSpec::new(
        "dry-run",
        Kind::Bool,
        "restore into a temporary directory, report the result, and then delete the directory",
    ),
    FlagSpec {
        usage: "directory for the temporary database of --dry-run (default: $TMPDIR, or /tmp)",
        ..SCRATCH_DIR
    },
];

static PRUNE_FLAGS: &[FlagSpec] = &[
    FlagSpec::new("retention", Kind::Text, "how far back point-in-time recovery must stay possible, in hours, days or weeks, such as 12h, 30d or 4w; 0 keeps everything (required)")
        .required(),
    FlagSpec::new(
        "keep",
        Kind::Text,
        "number of full backups to keep after --retention has passed, such as hourly=24,daily=7,weekly=4 (default: none)",
    ),
    FlagSpec::new("dry-run", Kind::Bool, "list the objects that would be deleted, without deleting them"),
];

/// The flags of the `backup` command of etcd 3.5, which copies a data directory.
pub static BACKUP_FLAGS: &[FlagSpec] = &[
    FlagSpec::path("data-dir", "without a subcommand: data directory to copy; its member may be running"),
    FlagSpec::path("wal-dir", "WAL directory to copy (default: inside --data-dir)"),
    FlagSpec::path("backup-dir", "directory for the copy, which can be started as a cluster of one member"),
    FlagSpec::path("backup-wal-dir", "directory for the WAL of the copy (default: inside --backup-dir)"),
    FlagSpec::new(
        "with-v3",
        Kind::Bool,
        "has no effect, because v3 data is always copied; accepted for compatibility with etcd 3.5",
    )
    .default("true"),
];

pub static ROOT: Command = Command::group(
    "etcdutl",
    "The offline tool of retcd and etcd, for snapshots, backup archives and the data directories of stopped members.",
    &[
        command("defrag", "", Run::Defrag, "Defragments the database of a stopped member")
            .flags(&[DATA_DIR]),
        Command::group(
            "snapshot",
            "Inspects and restores snapshots",
            &[
                command(
                    "restore",
                    " <filename> --data-dir {output dir} [options]",
                    Run::SnapshotRestore,
                    "Creates a member's data directory from a snapshot",
                )
                .flags(RESTORE_FLAGS)
                .offers(Arguments::Files),
                command("status", " <filename>", Run::SnapshotStatus, "Shows the hash, revision, key count and size of a snapshot")
                    .long(
                        "Checks the structure of a snapshot and prints a summary. In the simple format, the items are:\n\
                         hash, latest revision, number of keys, size and storage version.\n",
                    )
                    .offers(Arguments::Files),
            ],
        )
        .moved(&[("save", "etcdctl snapshot save")]),
        crate::commands::cert::COMMAND,
        command("hashkv", " <filename>", Run::HashKv, "Shows the hash of the key-value history in a database file")
            .flags(&[FlagSpec::new("rev", Kind::Int, "hash the history up to this revision (default: the latest)")])
            .offers(Arguments::Files)
            .exactly(1),
        command("version", "", Run::Version, "Shows the version of etcdutl"),
        command(
            "completion",
            " [bash|zsh|fish|powershell]",
            Run::Completion,
            "Prints a shell completion script",
        )
        .offers(Arguments::Words(complete::SHELLS))
.exactly(1)
        .long(
            "Prints a shell completion script for etcdutl. To load it in the current shell:\n\n  \
             bash:        source <(etcdutl completion bash)\n  \
             zsh:         source <(etcdutl completion zsh)\n  \
             fish:        etcdutl completion fish | source\n  \
             powershell:  etcdutl completion powershell | Out-String | Invoke-Expression\n\n\
             To load it in every session, save the script in your shell's completion directory.\n",
        ),
        command("migrate", "", Run::Migrate, "Migrates the files of a stopped member to another storage version")
            .flags(MIGRATE_FLAGS),
        Command {
            children: &[command(
                "v2store",
                "",
                Run::CheckV2Store,
                "Checks for keys and users of the retired v2 API",
            )
            .flags(FILES)],
            ..command("check", "", Run::Check, "Checks the files of a stopped member and reports whether it can start")
                .flags(FILES)
                .long(
                    "Checks the database, WAL and Raft snapshots of a stopped member, individually and against each other,\n\
                     and reports whether the member can be started. It changes nothing. The exit code is 1 if the member is\n\
                     damaged. Formats: simple, json.\n",
                )
        },
        command("doctor", "", Run::Doctor, "Diagnoses problems of stopped members and suggests fixes")
            .in_full()
            .flags(DOCTOR_FLAGS)
            .long(
                "Diagnoses stopped members from their files, as `etcdctl doctor` does for running members. It lists root\n\
                 causes first, each with the command to run next. Given several data directories, it reports which one to\n\
                 recover from after a loss of quorum.\n\n\
                 It changes nothing, and waits 2s for the lock of a database unless --timeout is given. The exit code is 1\n\
                 if it finds an error. Formats: simple, json.\n",
            ),
        command(
            "salvage",
            " <damaged directory or file> --data-dir {output dir} [options]",
            Run::Salvage,
            "Creates a new member from whatever is readable in a damaged one",
        )
        .flags(SALVAGE_FLAGS)
        .offers(Arguments::Files)
        .exactly(1)
        .long(
            "Creates the data directory of a new one-member cluster from all readable pages and WAL records of a\n\
             stopped member, or from a damaged database or snapshot file. It never changes the source. Use it only\n\
             if no healthy member and no recent backup is left.\n\n\
             It lists what is missing or doubtful, raises the revision, and marks older revisions as compacted.\n\
             The exit code is 0 if it verified the data and found no loss, and 2 if the new member lacks data or\n\
             holds doubtful or unverified data. Any other code is an error. Formats: simple, json.\n",
        ),
        command(
            "trial",
            " <first snapshot> <second snapshot> --source-wal-dir {dir} [options]",
            Run::Trial,
            "Checks that retcd computes the same data as etcd from a copied WAL",
        )
        .in_full()
        .persistent(crate::commands::trial::FLAGS)
        .flags(&[FlagSpec::new("skip-hash-check", Kind::Bool, "accept snapshots whose checksum is missing or wrong")])
        .offers(Arguments::Files)
        .exactly(2)
        .long(
            "Applies the WAL of an etcd member to the first snapshot with retcd's state machine, and compares the result\n\
             with the second snapshot. Copy the WAL after you have saved both. None of these files is changed.\n\n\
             The exit code is 0 if the data are identical, 1 if they differ, and 2 if the trial is inconclusive, for\n\
             example because no key was written. Formats: simple, json.\n",
        ),
        Command::group(
            "dump",
            "Prints a database or a WAL as JSON, one record per line",
            &[
                command("db", " <filename>", Run::DumpDb, "Prints every record of a database or a snapshot")
                    .offers(Arguments::Files)
                    .exactly(1),
                command("wal", " <directory>", Run::DumpWal, "Prints every record in a WAL directory")
                    .offers(Arguments::Files)
                    .exactly(1),
            ],
        ),
        Command::group(
            "auth",
            "Recovers from a lost root password on a stopped member",
            &[
                command("reset-root", "", Run::AuthResetRoot, "Sets a new root password")
                    .flags(RESET_ROOT_FLAGS)
                    .long(
                        "Sets a new root password in the data directory of a stopped member, without needing the old one.\n\
                         It prompts for the password twice, or reads it from the first line of stdin.\n\n\
                         In a cluster, only this member knows the new password afterwards. Start the member, connect to it,\n\
                         and run `etcdctl user passwd root` to set the password on all members.\n",
                    ),
                command("disable", "", Run::AuthDisable, "Disables authentication")
                    .flags(AUTH_DISABLE_FLAGS)
                    .long(
                        "Disables authentication in the data directory of a stopped member. In a cluster, stop all members and\n\
                         run this command on each of them with --on-every-member before you start any of them again.\n",
                    ),
            ],
        ),
        Command {
            children: &[
                command("accept", " <URL> --timeline {number}", Run::BackupAccept, "Accepts a new timeline: restores then use it by default, and older timelines can be pruned")
                    .exactly(1)
                    .flags(&[FlagSpec::new("line", Kind::Uint, "number of the timeline to accept, as shown by `etcdutl backup list`; also available as --timeline (required)"), TIMELINE])
                    .long(
                        "When a cluster starts with empty data directories or from a snapshot file, it begins a new timeline in its archive.\n\
                         That timeline is unrelated to the data that was archived before. Until you accept it, members and tools report an\n\
                         error, a restore needs --timeline, and the older timelines are not pruned.\n\n\
                         Accept the timeline only if you want to keep the new data: restores then use it by default, and retention deletes\n\
                         the older timelines. To recover the earlier data instead, run `etcdutl backup restore` with --timeline.\n\
                         Formats: simple, json.\n",
                    ),
                command("copy", " <FROM URL> <TO URL>", Run::BackupCopy, "Copies an archive to another location")
                    .exactly(2)
                    .long(
                        "Copies the objects that the destination archive does not have yet, and prints their names. Run it on a\n\
                         schedule to keep a second archive in another location. It never deletes objects from the destination:\n\
                         use `etcdutl backup prune` for that.\n\
                         Formats: simple, json.\n",
                    ),
                command("list", " <URL>", Run::BackupList, "Lists the time ranges that can be restored from an archive")
                    .exactly(1)
                    .long(
                        "Lists the time ranges that can be restored from an archive. Times are in UTC. Each row is a range without gaps.\n\
                         The exit code is 1 if the current timeline has not been accepted (see `etcdutl backup accept`).\n\
                         URL is the members' --backup-url. Credentials are read from the same environment variables as on a member.\n\
                         Formats: simple, json.\n",
                    ),
                command("prune", " <URL>", Run::BackupPrune, "Deletes backup data that is older than the retention period")
                    .exactly(1)
                    .flags(PRUNE_FLAGS)
                    .long(
                        "Deletes backup data that is older than the retention period, and prints the names of the deleted objects.\n\
                         Members with --backup-url do this automatically, so use it for archives that no member uploads to.\n\n\
                         Members merge small log objects into larger ones. A log object that has been merged is deleted even\n\
                         within the retention period, because the larger object holds the same entries.\n\
                         If a timeline has not been accepted (see `etcdutl backup accept`), the timelines before it are kept, and\n\
                         the exit code is 1.\n\
                         Formats: simple, json.\n",
                    ),
                command(
                    "restore",
                    " <URL> --data-dir {output dir} [options]",
                    Run::BackupRestore,
                    "Creates a member's data directory at any revision or time in an archive",
                )
                .exactly(1)
                .flags(TARGET_FLAGS)
                .persistent(RESTORE_FLAGS)
                .long(
                    "Point-in-time recovery: creates a member's data directory at any revision or time that the archive covers,\n\
                     including keys, leases, users, roles and alarms. All members that are restored with the\n\
                     same arguments form one cluster, provided that no member uploads to the archive in the meantime.\n\n\
                     The command fails unless the archive proves the point, and then prints a command for the nearest one.\n\
                     The last line of output gives the timeline, revision, time in UTC, number of keys, and any gap.\n\
                     Formats: simple, json.\n",
                ),
                command("history", " <URL> --prefix <prefix> [options]", Run::BackupHistory, "Shows who changed keys, and when")
                    .exactly(1)
                    .flags(crate::commands::backup::history::FLAGS)
                    .long(
                        "Replays an archive on this machine, lists the revisions that changed the selected keys, and suggests an\n\
                         `etcdctl backup undo` command. Without --since, --until or --revisions, it searches backwards from one full\n\
                         backup to the previous one, until it finds a match. It does not modify the archive. The argument can also\n\
                         be a snapshot file. To search a running cluster, use `etcdctl history`.\n\n\
                         The exit code is 2 if part of the period is missing or not verified. Formats: simple, json.\n",
                    ),
                command(
                    "import",
                    " <URL> <older snapshot> <newer snapshot> --source-wal-dir <directory> [options]",
                    Run::BackupImport,
                    "Creates an archive from two snapshots and the WAL of an etcd member",
                )
                .exactly(3)
                .offers(Arguments::Files)
                .persistent(crate::commands::trial::FLAGS)
                .flags(&[crate::commands::backup::source_file::SKIP_HASH_CHECK, crate::commands::backup::import::ALLOW_DAMAGED_WAL])
                .long(
                    "Creates an archive in an empty location, from a snapshot before an accident, a snapshot after it, and a copy\n\
                     of a member's WAL. The WAL is replayed and compared with the newer snapshot. If the cluster is down, give the\n\
                     member's member/snap/db as the newer snapshot. The sources are not modified. The archive is not encrypted.\n\n\
                     The exit code is 2 if the archive has a gap, or entries that are not verified. Formats: simple, json.\n",
                ),
                command("show", " <URL>", Run::BackupShow, "Lists the full backups and marks in an archive")
                    .exactly(1)
                    .long(
                        "Lists the full backups in an archive with their object names, and the marks (named restore points).\n\
                         Formats: simple, json.\n",
                    ),
                command("verify", " <URL>", Run::BackupVerify, "Verifies an archive by replaying it into a temporary database")
                    .exactly(1)
                    .flags(&[IDENTITY, SCRATCH_DIR])
                    .long(
                        "Replays every change in an archive into a temporary database, and compares the result with each full backup.\n\
                         It does not modify the archive. The exit code is 1 if an object is damaged or missing, if a full backup\n\
                         differs from the replayed data, or if the current timeline has not been accepted.\n\
                         Formats: simple, json.\n",
                    ),
            ],
            moved: &[
                ("mark", "etcdctl backup mark"),
                ("now", "etcdctl backup now"),
                ("revert", "etcdctl backup revert"),
                ("status", "etcdctl backup status"),
                ("undo", "etcdctl backup undo"),
            ],
            ..command("backup", "", Run::Backup, "Inspects, restores and maintains continuous backup archives")
                .flags(BACKUP_FLAGS)
                .long(
                    "The subcommands inspect, restore and maintain continuous backup archives. Those that need a running\n\
                     cluster are in `etcdctl backup`: status, now, mark, revert and undo.\n\n\
                     Without a subcommand, `etcdutl backup --data-dir DIR --backup-dir DIR` copies the data directory of a\n\
                     member as a new single-member cluster, as etcd 3.5 did. The flags below apply only to that form.\n",
                )
        },
        command("help", " [command]", Run::Help, "Help about any command")
            .offers(Arguments::Topics)
            .long("Help about any command: etcdutl help [path to command].\n"),
    ],
)
.moved(&[("console", "etcdctl console"), ("play", "etcd play"), ("preflight", "etcd preflight"), ("revert", "etcdctl backup revert"), ("undo", "etcdctl undo")])
.persistent(GLOBAL);

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks each command under `command` that has `--line`, and returns how many there are.
    fn check_timeline_alias(command: &Command) -> usize {
        let flag = |name: &str| command.flags.iter().chain(command.persistent).find(|flag| flag.name == name);
        let count = match (flag("line"), flag("timeline")) {
            (None, None) => 0,
            (Some(line), Some(alias)) => {
                assert_eq!((line.kind, line.default), (alias.kind, alias.default), "{}", command.name);
                assert!(
                    line.usage.contains("--timeline") && alias.usage.contains("--line"),
                    "{}",
                    command.name
                );
                1
            }
            _ => panic!("{} has only one of --line and --timeline", command.name),
        };
        count + command.children.iter().map(check_timeline_alias).sum::<usize>()
    }

    #[test]
    fn every_command_with_line_also_has_timeline() {
        assert!(check_timeline_alias(&ROOT) >= 2);
    }
}
