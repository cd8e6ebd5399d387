//! The commands and flags of etcdctl.
//!
//! The commands are in upstream's order, which determines the order of suggestions for a mistyped command. The help
//! sorts them.

use cli::{Arguments, CommandSpec, FlagSpec, Kind, complete};

use crate::commands::Run;
use crate::commands::revert;

const CONSISTENCY: FlagSpec =
    FlagSpec::new("consistency", Kind::Text, "read consistency: linearizable (l) or serializable (s)")
        .default("l")
        .choices(&["l", "s"]);
const CLUSTER: FlagSpec =
    FlagSpec::new("cluster", Kind::Bool, "use the endpoints of all members in the member list");

const KEY_VALUE: &str = "Key-value commands";
const MAINTENANCE: &str = "Cluster maintenance commands";
const CONCURRENCY: &str = "Concurrency commands";
const AUTHENTICATION: &str = "Authentication commands";
const UTILITY: &str = "Utility commands";

static REVERT_FLAGS: &[FlagSpec] = &[
    FlagSpec::new("prefix", Kind::Text, "prefix of the keys to revert (required)").required(),
    FlagSpec::new("to-revision", Kind::Uint, "revert to the state at this revision"),
    FlagSpec::new(
        "to-time",
        Kind::Text,
        "revert to the state at this time, such as 10:42, '5 minutes ago' or 2026-12-20T09:42:07Z; local time if it has no zone",
    ),
    FlagSpec::new(
        "to-mark",
        Kind::Text,
        "revert to the state at this mark (named restore point), which `etcdctl backup mark` created",
    ),
    revert::IDENTITY,
    revert::SCRATCH_DIR,
    revert::ALLOW_UNVERIFIED,
    revert::CONTROLLERS_STOPPED,
    revert::DRY_RUN,
    revert::YES,
    FlagSpec::new("force", Kind::Bool, "also overwrite keys that other clients write while the revert runs"),
];

type Command = CommandSpec<Run>;

const fn group(
    name: &'static str,
    heading: &'static str,
    short: &'static str,
    children: &'static [Command],
) -> Command {
    Command::group(name, short, children).under(heading)
}

const fn command(name: &'static str, arguments: &'static str, run: Run, short: &'static str) -> Command {
    Command::command(name, arguments, run, short)
}

const KUBECTL_FLAGS: &[(&str, &str)] = &[("namespace", "--kube-namespace"), ("all-namespaces", "--all-keys")];

const UNDO: Command = command("undo", " [<key> [--prefix]] [options]", Run::BackupUndo, "Brings back deleted keys, and keeps later writes")
    .persistent(revert::undo::sources::FLAGS)
    .flags(revert::undo::FLAGS)
    .moved_flags(KUBECTL_FLAGS)
    .at_most(1)
    .long(
        "Saves a snapshot of the cluster, searches its history for deletions of the selected keys, and asks which incident\n\
         to undo. It needs no backup, and works with upstream etcd. Run it at once: Kubernetes compacts its history after\n\
         five to ten minutes. With --dry-run, it prints the command for each incident.\n\n\
         With --revisions and without --deletes-only, it reverses ALL changes to the selected keys in those revisions.\n\
         Keys with a lease may be locks, so it then skips them, unless --exact-key names them.\n\n\
         The preview lists the keys that it will re-create (+), change (~), delete (-), keep (=) or skip (!). To complete an\n\
         interrupted undo, run it again. The exit code is 2 if the undo is incomplete. Formats: simple, json.\n",
    );

/// The global flags. Each has an environment variable.
pub static GLOBAL: &[FlagSpec] = &[
    FlagSpec::new("endpoints", Kind::List, "comma-separated client endpoints of the members to connect to")
        .default("127.0.0.1:2379"),
    FlagSpec::new("debug", Kind::Bool, "print the effective global flags and log failed attempts"),
    FlagSpec::new("write-out", Kind::Text, "output format: fields, json, protobuf, simple or table")
        .short('w')
        .default("simple")
        .choices(&["fields", "json", "protobuf", "simple", "table"]),
    FlagSpec::new("hex", Kind::Bool, "print keys, values and IDs in hexadecimal"),
    FlagSpec::new("dial-timeout", Kind::Duration, "timeout for one connection attempt").default("2s"),
    FlagSpec::new(
        "command-timeout",
        Kind::Duration,
        "timeout for short commands, not including the time to connect",
    )
    .default("5s"),
    FlagSpec::new("keepalive-time", Kind::Duration, "interval between keepalive pings on an idle connection")
        .default("2s"),
    FlagSpec::new("keepalive-timeout", Kind::Duration, "how long to wait for the reply to a keepalive ping")
        .default("6s"),
    FlagSpec::new("max-request-bytes", Kind::Int, "maximum size of a request in bytes (0 means 2 MiB)"),
    FlagSpec::new("max-recv-bytes", Kind::Int, "maximum size of a response in bytes (0 means 2^31-1)"),
    FlagSpec::new(
        "insecure-transport",
        Kind::Bool,
        "connect without TLS unless a certificate, key or CA file is given",
    )
    .default("true"),
    FlagSpec::new("insecure-discovery", Kind::Bool, "accept discovered endpoints that do not use TLS")
        .default("true"),
    FlagSpec::new(
        "insecure-skip-tls-verify",
        Kind::Bool,
        "do not verify the server's certificate (only for testing)",
    ),
    FlagSpec::path("cert", "client certificate (PEM file)"),
    FlagSpec::path("key", "private key for --cert (PEM file)"),
    FlagSpec::path("cacert", "CA bundle that verifies the server's certificate (PEM file)"),
    FlagSpec::new(
        "auth-jwt-token",
        Kind::Text,
        "JWT to authenticate with, instead of a user name and password",
    ),
    FlagSpec::new(
        "user",
        Kind::Text,
        "name[:password] to authenticate with; prompts for the password if it is omitted",
    ),
    FlagSpec::new(
        "password",
        Kind::Text,
        "password to authenticate with; if set, the whole value of --user is the user name, even if it contains ':'",
    ),
    FlagSpec::new("discovery-srv", Kind::Text, "DNS domain whose SRV records list the endpoints").short('d'),
    FlagSpec::new("discovery-srv-name", Kind::Text, "suffix of the service name in SRV records"),
];

/// The flags of `get`, which are also accepted in the input of `txn`.
static GET_FLAGS: &[FlagSpec] = &[
    CONSISTENCY,
    FlagSpec::new(
        "order",
        Kind::Text,
        "sort order: ASCEND or DESCEND; sorts by key unless --sort-by is given",
    )
    .choices(&["ASCEND", "DESCEND"]),
    FlagSpec::new("sort-by", Kind::Text, "field to sort by: CREATE, KEY, MODIFY, VALUE or VERSION")
        .choices(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
    FlagSpec::new("limit", Kind::Int, "maximum number of keys to return (0 means no limit)"),
    FlagSpec::new("prefix", Kind::Bool, "get all keys that have the given key as a prefix"),
    FlagSpec::new("from-key", Kind::Bool, "get all keys that are greater than or equal to the given key"),
    FlagSpec::new("rev", Kind::Int, "revision to read at (0 means the current revision)"),
    FlagSpec::new("keys-only", Kind::Bool, "get only the keys, without their values"),
    FlagSpec::new("count-only", Kind::Bool, "get only the number of keys; requires --write-out=fields"),
    FlagSpec::new("print-value-only", Kind::Bool, "print only the values; requires the simple output format"),
    FlagSpec::new(
        "kube",
        Kind::Bool,
        "decode values that are Kubernetes objects and print them as JSON; requires the simple output format",
    ),
    FlagSpec::new("min-create-rev", Kind::Int, "get only keys created at or after this revision"),
    FlagSpec::new("max-create-rev", Kind::Int, "get only keys created at or before this revision"),
    FlagSpec::new("min-mod-rev", Kind::Int, "get only keys last modified at or after this revision"),
    FlagSpec::new("max-mod-rev", Kind::Int, "get only keys last modified at or before this revision"),
    FlagSpec::new("stream", Kind::Bool, "use the streaming RangeStream RPC"),
];

static PUT_FLAGS: &[FlagSpec] = &[
    FlagSpec::new("lease", Kind::Text, "ID of the lease to attach the key to, in hexadecimal").default("0"),
    FlagSpec::new("prev-kv", Kind::Bool, "print the previous key and value"),
    FlagSpec::new("ignore-value", Kind::Bool, "keep the current value of the key"),
    FlagSpec::new("ignore-lease", Kind::Bool, "keep the current lease of the key"),
];

static DEL_FLAGS: &[FlagSpec] = &[
    FlagSpec::new("prefix", Kind::Bool, "delete all keys that have the given key as a prefix"),
    FlagSpec::new("prev-kv", Kind::Bool, "print the deleted keys and values"),
    FlagSpec::new("from-key", Kind::Bool, "delete all keys that are greater than or equal to the given key"),
    FlagSpec::new(
        "range",
        Kind::Bool,
        "confirm that you intend to delete a range of keys, which skips the 2-second delay",
    ),
];

/// The flags of `watch`, which are also accepted in the input of `watch -i`.
pub static WATCH_FLAGS: &[FlagSpec] = &[
    FlagSpec::new("interactive", Kind::Bool, "read watch requests from stdin").short('i'),
    FlagSpec::new("prefix", Kind::Bool, "watch all keys that have the given key as a prefix"),
    FlagSpec::new("rev", Kind::Int, "revision to start watching from (0 means only new changes)"),
    FlagSpec::new("prev-kv", Kind::Bool, "also print the previous key and value of each event"),
    FlagSpec::new(
        "progress-notify",
        Kind::Bool,
        "print periodic progress notifications while there are no events",
    ),
    FlagSpec::new("filter-put", Kind::Bool, "drop PUT events"),
    FlagSpec::new("filter-delete", Kind::Bool, "drop DELETE events"),
];

const GET: Command =
    command("get", " [options] <key> [range_end]", Run::Get, "Reads a key or a range of keys")
        .flags(GET_FLAGS)
        .at_most(2);
const PUT: Command = command(
    "put",
    " [options] <key> <value> (<value> can also be given from stdin)",
    Run::Put,
    "Writes a key",
)
.long(
    "Writes a key. If no value is given on the command line, it is read from stdin.\n\n\
     Put '--' before a key or value that begins with '-':\n\n  \
     etcdctl put -- <key> <value>\n",
)
.flags(PUT_FLAGS);
const DEL: Command = command(
    "del",
    " [options] <key> [range_end]",
    Run::Del,
    "Deletes a key or a range of keys [key, range_end)",
)
.flags(DEL_FLAGS);

/// The commands that are allowed in the input of `txn`.
pub static TXN_ROOT: Command = group("", "", "", &[PUT, GET, DEL]);

const INTERACTIVE_PASSWORD: FlagSpec = FlagSpec::new(
    "interactive",
    Kind::Bool,
    "prompt for the password twice; if false, read it from the first line of stdin",
)
.default("true");

static PERMISSION_FLAGS: &[FlagSpec] = &[
    FlagSpec::new("prefix", Kind::Bool, "apply to all keys that have the given key as a prefix"),
    FlagSpec::new(
        "from-key",
        Kind::Bool,
        "apply to all keys that are greater than or equal to the given key",
    ),
];

const PEER_URLS: FlagSpec = FlagSpec::new("peer-urls", Kind::Text, "comma-separated peer URLs of the member");

const AUTO_COMPACT: FlagSpec =
    FlagSpec::new("auto-compact", Kind::Bool, "compact the history after the test");
const AUTO_DEFRAG: FlagSpec =
    FlagSpec::new("auto-defrag", Kind::Bool, "defragment the members after the test");
const LOAD: FlagSpec = FlagSpec::new(
    "load",
    Kind::Text,
    "size of the workload: s (small), m (medium), l (large) or xl (xLarge)",
)
.default("s")
.choices(&["small", "medium", "large", "xLarge"]);

/// Commands of the v2 client and of etcdutl that users may try here, each with its replacement.
const MOVED: &[(&str, &str)] = &[
    ("cert", "etcdutl cert"),
    ("cluster-health", "etcdctl endpoint health --cluster"),
    ("exec-watch", "etcdctl watch KEY -- COMMAND"),
    ("gateway", "etcd gateway"),
    ("grpc-proxy", "etcd grpc-proxy"),
    ("ls", "etcdctl get --prefix --keys-only KEY"),
    ("migrate", "etcdutl migrate"),
    ("mk", "etcdctl put"),
    ("mkdir", "etcdctl put (there are no directories)"),
    ("play", "etcd play"),
    ("playground", "etcd play"),
    ("preflight", "etcd preflight"),
    ("restore", "etcdutl snapshot restore"),
    ("rm", "etcdctl del"),
    ("rmdir", "etcdctl del --prefix"),
    ("salvage", "etcdutl salvage"),
    ("set", "etcdctl put"),
    ("setdir", "etcdctl put (there are no directories)"),
    ("update", "etcdctl put"),
    ("updatedir", "etcdctl put (there are no directories)"),
];

/// Flags of the v2 client and of the server that users may try here, each with its replacement.
const MOVED_FLAGS: &[(&str, &str)] = &[
    ("ca-file", "--cacert"),
    ("cert-file", "--cert"),
    ("key-file", "--key"),
    ("output", "--write-out"),
    ("peers", "--endpoints"),
    ("recursive", "--prefix"),
    ("timeout", "--command-timeout"),
    ("total-timeout", "--command-timeout"),
    ("trusted-ca-file", "--cacert"),
    ("username", "--user"),
];

pub static ROOT: Command = group(
    "etcdctl",
    "",
    "The command-line client of retcd and etcd.",
    &[
        GET.under(KEY_VALUE),
        PUT.under(KEY_VALUE),
        DEL.under(KEY_VALUE),
        command("txn", " [options]", Run::Txn, "Runs several requests in one transaction")
            .under(KEY_VALUE)
            .long(
                "Reads three blocks of lines from stdin and runs them as one transaction. Each block ends with an\n\
                 empty line. The blocks are: the conditions, the requests to run if all conditions are true, and\n\
                 the requests to run otherwise.\n\n  \
                 Conditions:  mod(\"key1\") > \"0\"    (also ver, create, value, lease; =, !=, <, >)\n  \
                 Requests:    put key1 \"a value\"    (also get and del, with their flags)\n",
            )
            .flags(&[FlagSpec::new("interactive", Kind::Bool, "prompt separately for the conditions, the success requests and the failure requests").short('i')]),
        command("import", " <file|directory|-> [options]", Run::Import, "Loads keys from an export or a directory, or compares them")
            .under(KEY_VALUE)
            .in_full()
            .flags(crate::commands::import::FLAGS)
            .exactly(1)
            .offers(Arguments::Files)
            .long(
                "Loads keys from the output of `etcdctl get -w json`, in a file or on stdin (-), or from a directory with one\n\
                 file for each key. It checks the whole input first, writes only what differs, and works with upstream etcd.\n\
                 To complete an interrupted import, run it again.\n\n\
                 It lists the keys that it creates (+), changes (~), deletes (-) or skips (!). Keys with a lease and quota\n\
                 rules are skipped. Only --prune deletes keys, and it asks for confirmation.\n\n\
                 The exit code is 10 if --dry-run finds differences, or if you decline to write them. Formats: simple, json.\n",
            ),
        command("compaction", " [options] <revision>", Run::Compaction, "Discards the history before a revision")
            .under(KEY_VALUE)
            .flags(&[FlagSpec::new("physical", Kind::Bool, "wait until the old revisions are removed from the database")]),
        group(
            "alarm",
            MAINTENANCE,
            "Lists and disarms alarms",
            &[
                command("disarm", "", Run::AlarmDisarm, "Disarms all alarms"),
                command("list", "", Run::AlarmList, "Lists all alarms"),
            ],
        ),
        command("console", " [options]", Run::Console, "Serves a web console for viewing and editing the cluster")
            .under(UTILITY)
            .in_full()
            .exactly(0)
            .long(
                "Serves a web console for viewing and editing the cluster, and prints its URL. Anyone who opens that\n\
                 URL has the same etcd permissions as this command, until they log in as another user.\n\
                 Press Ctrl-C to stop.\n\n\
                 By default the console is reachable only from this machine. Any other --listen address requires\n\
                 --listen-cert and --listen-key, and every visitor must log in.\n",
            )
            .flags(crate::commands::console::FLAGS),
        command("defrag", "", Run::Defrag, "Defragments the database of the given endpoints")
            .under(MAINTENANCE)
            .persistent(&[CLUSTER])
            .flags(&[FlagSpec::path("data-dir", "defragment this data directory of a stopped member instead of the endpoints")])
            .at_most(0),
        command("doctor", " [options]", Run::Doctor, "Diagnoses problems of a cluster and suggests fixes")
            .under(MAINTENANCE)
            .in_full()
            .flags(crate::commands::doctor::FLAGS),
        group(
            "endpoint",
            MAINTENANCE,
            "Shows the health, status or data hash of individual endpoints",
            &[
                command("health", "", Run::EndpointHealth, "Checks that each endpoint can commit proposals").at_most(0),
                command("status", "", Run::EndpointStatus, "Shows the status of each endpoint").at_most(0),
                command("hashkv", "", Run::EndpointHashKv, "Shows the hash of the key-value history of each endpoint")
                    .persistent(&[FlagSpec::new("rev", Kind::Int, "hash the history up to this revision (0 means the current revision)")])
                    .at_most(0),
            ],
        )
        .persistent(&[CLUSTER]),
        command(
            "move-leader",
            " <transferee-member-id>",
            Run::MoveLeader,
            "Transfers leadership to another member",
        )
        .under(MAINTENANCE),
        command("top", " [options]", Run::Top, "Shows which prefix, user or client causes the load or takes the space")
            .under(MAINTENANCE)
            .in_full()
            .flags(crate::commands::top::FLAGS),
        command(
            "watch",
            " [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
            Run::Watch,
            "Watches a key, prefix or range for changes",
        )
        .under(KEY_VALUE)
        .flags(WATCH_FLAGS),
        command("version", "", Run::Version, "Shows the version of etcdctl").under(UTILITY),
        group(
            "lease",
            KEY_VALUE,
            "Manages leases",
            &[
                command("grant", " <ttl>", Run::LeaseGrant, "Grants a lease with a TTL in seconds"),
                command("revoke", " <leaseID>", Run::LeaseRevoke, "Revokes a lease and deletes its keys"),
                command("timetolive", " <leaseID> [options]", Run::LeaseTimeToLive, "Shows the remaining TTL of a lease")
                    .flags(&[FlagSpec::new("keys", Kind::Bool, "also list the keys attached to the lease")]),
                command("list", "", Run::LeaseList, "Lists all leases").at_most(0),
                command("keep-alive", " [options] <leaseID>", Run::LeaseKeepAlive, "Keeps a lease alive by renewing it")
                    .flags(&[FlagSpec::new("once", Kind::Bool, "renew the lease once and exit")]),
            ],
        ),
        group(
            "member",
            MAINTENANCE,
            "Manages the members of the cluster",
            &[
                command("add", " <memberName> [options]", Run::MemberAdd, "Adds a member").flags(&[
                    PEER_URLS,
                    FlagSpec::new("learner", Kind::Bool, "add the member as a learner, which does not vote until it is promoted"),
                ]),
                command("remove", " <memberID>", Run::MemberRemove, "Removes a member"),
                command("update", " <memberID> [options]", Run::MemberUpdate, "Changes the peer URLs of a member")
                    .flags(&[PEER_URLS]),
                command("list", "", Run::MemberList, "Lists all members").flags(&[CONSISTENCY]).at_most(0),
                command("promote", " <memberID>", Run::MemberPromote, "Promotes a learner to a voting member"),
                command("replace", " <memberName> [options]", Run::MemberReplace, "Removes a lost member and adds a replacement")
                    .in_full()
                    .long(
                        "Removes a lost member and adds a replacement with the same name. It first checks that the member\n\
                         no longer responds and that the other members have a quorum without it. It then prints the\n\
                         environment variables for starting the new member.\n",
                    )
                    .flags(&[
                        FlagSpec::new("peer-urls", Kind::Text, "comma-separated peer URLs of the new member (default: those of the lost member)"),
                        FlagSpec::new("learner", Kind::Bool, "add the new member as a learner, which does not vote until it is promoted"),
                        FlagSpec::new("force", Kind::Bool, "replace the member even if it still responds, or if the other members have no quorum \
                            without it"),
                        crate::whole_cluster::FLAG,
                    ]),
                command("safe-to-stop", " <memberName> [options]", Run::MemberSafeToStop, "Checks whether a member can be stopped now")
                    .in_full()
                    .exactly(1)
                    .long(
                        "Checks that the other voters are healthy, connected and a quorum, and that the member knows no reason why it\n\
                         could not start again. It works with etcd and retcd members, stops nothing, and takes no lock.\n\n\
                         The exit code is 0 if it is safe, 1 if it is not, and 2 if no member could be examined. Formats: simple, json.\n",
                    )
                    .flags(crate::commands::safe_to_stop::FLAGS),
            ],
        ),
        group(
            "snapshot",
            MAINTENANCE,
            "Saves, restores and inspects database snapshots",
            &[
                command("save", " <filename>", Run::SnapshotSave, "Saves a snapshot of the endpoint to a file")
                    .offers(Arguments::Files),
                command("restore", " <filename> [options]", Run::SnapshotRestore, "Same as `etcdutl snapshot restore`, for scripts written for etcd 3.5")
                    .flags(etcdutl::offline::RESTORE_FLAGS)
                    .offers(Arguments::Files),
                command("status", " <filename>", Run::SnapshotStatus, "Shows the hash, revision, record count and size of a snapshot file, as etcd 3.5 does")
                    .in_full()
                    .offers(Arguments::Files),
            ],
        ),
        group(
            "backup",
            MAINTENANCE,
            "Manages continuous backup and point-in-time recovery",
            &[
                command("status", "", Run::BackupStatus, "Shows the time range that can be restored; exits with status 1 if the backup is unhealthy")
                    .flags(&[CLUSTER])
                    .exactly(0),
                command("now", "", Run::BackupNow, "Takes a full backup now").exactly(0),
                command("mark", " <name>", Run::BackupMark, "Creates a named restore point for use with --to-mark")
                    .exactly(1),
                command("revert", " --prefix <prefix> [options]", Run::BackupRevert, "Reverts the keys under a prefix to an earlier point")
                    .flags(REVERT_FLAGS)
                    .exactly(0)
                    .long(
                        "Reverts the keys under a prefix to an earlier point while the cluster keeps running. Select the point with\n\
                         --to-revision, --to-time or --to-mark. The command lists the keys that it will re-create (+), change (~) or\n\
                         delete (-), and asks for confirmation. A key that another client writes in the meantime is not reverted,\n\
                         unless you pass --force. Keys that have a lease, or had one then, and Kubernetes' Lease objects are\n\
                         skipped (!), because they may be locks.\n\n\
                         If the cluster has compacted the target revision, etcdctl downloads the backup through the member and\n\
                         replays it in --scratch-dir. For an encrypted archive, pass --identity.\n",
                    ),
                UNDO,
            ],
        )
        .long(
            "Manages continuous backup and point-in-time recovery. The subcommands print text or, with -w json, JSON.\n\n\
             The subcommands that need only the archive are in `etcdutl backup`: list, show, verify, history, restore,\n\
             accept, copy, import and prune.\n\n\
             Without a subcommand, `etcdctl backup --data-dir DIR --backup-dir DIR` copies the data directory of a member,\n\
             as ETCDCTL_API=2 did in etcd 3.5. `etcdutl backup --help` lists the flags.\n",
        )
        .moved(&[
            ("accept", "etcdutl backup accept"),
            ("copy", "etcdutl backup copy"),
            ("history", "etcdutl backup history for an archive, or etcdctl history for a running cluster"),
            ("import", "etcdutl backup import"),
            ("list", "etcdutl backup list"),
            ("prune", "etcdutl backup prune"),
            ("restore", "etcdutl backup restore"),
            ("show", "etcdutl backup show"),
            ("verify", "etcdutl backup verify"),
        ]),
        group(
            "quota",
            MAINTENANCE,
            "Limits the keys and bytes under a prefix",
            &[
                command("set", " <prefix> [options]", Run::QuotaSet, "Creates or replaces the quota rule for a prefix")
                    .flags(crate::commands::quota::SET_FLAGS)
                    .exactly(1)
                    .long(
                        "Creates or replaces the quota rule for a prefix. Give at least one of --max-keys, --max-bytes and\n\
                         --write-rate. At a limit on keys or bytes, members refuse new keys under the prefix. Reads, deletes, lease\n\
                         renewals and small updates still work, and no key is deleted. History is not counted.\n\n\
                         Above the write rate, a member refuses puts for a while. The history of the prefix grows to about twice the\n\
                         rate times the number of members times the retention.\n\n\
                         kB, MB, GB and TB are powers of 1000, and KiB, MiB, GiB and TiB are powers of 1024.\n\n\
                         Upstream etcd members store rules but do not enforce them. The command names such members, and exits\n\
                         with status 1 unless a member confirms that it enforces the rule.\n",
                    ),
                command("list", "", Run::QuotaList, "Lists the quota rules with their current use").flags(&[crate::whole_cluster::FLAG]).exactly(0),
                command("delete", " <prefix>", Run::QuotaDelete, "Deletes the quota rule for a prefix, and keeps the keys under it")
                    .exactly(1),
            ],
        )
        .in_full(),
        UNDO.under(MAINTENANCE).in_full(),
        command("history", " [<key> [--prefix]] [options]", Run::History, "Shows the changes to keys, and how to undo them")
            .under(MAINTENANCE)
            .in_full()
            .persistent(revert::undo::sources::FLAGS)
            .flags(revert::undo::history::FLAGS)
            .moved_flags(KUBECTL_FLAGS)
            .at_most(1)
            .long(
                "Saves a snapshot of the cluster, and lists the revisions that changed the selected keys. It also reads the\n\
                 cluster's backup archive, which has times and users. It changes nothing, and works with upstream etcd.\n\n\
                 The exit code is 2 if part of the period is missing or not verified. Formats: simple, json.\n",
            ),
        command("trial", " --source-wal-dir <dir> [options]", Run::Trial, "Checks that retcd computes the same data as a running etcd member")
            .under(MAINTENANCE)
            .in_full()
            .persistent(etcdutl::offline::TRIAL_FLAGS)
            .flags(crate::commands::trial::FLAGS)
            .exactly(0)
            .long(
                "Saves a snapshot of an etcd member, applies the member's WAL to it with retcd's state machine, and compares\n\
                 the result with a second snapshot. Run it on the host of a follower, with that member among the endpoints.\n\
                 It changes nothing in the cluster or in the member's directories.\n\n\
                 The exit code is 0 if the data are identical, 1 if they differ, and 2 if the trial is inconclusive, for\n\
                 example because of a gap or because no key was written. Formats: simple, json.\n",
            ),
        group(
            "migration",
            MAINTENANCE,
            "Guides a migration from etcd to retcd, and its rollback",
            &[command("status", " [options]", Run::MigrationStatus, "Shows which members run retcd, and whether it is safe to stop the next one")
                .flags(crate::commands::migration::FLAGS)
                .exactly(0)
                .long(
                    "Shows which members run retcd, whether their data agree, whether a rollback is possible, and which member\n\
                     to stop next. It finds all members through any endpoint, and starts and stops nothing.\n\n\
                     The exit code is 0 if it is safe to stop the next member or none is left, 1 if it is not safe, and 2 if no\n\
                     member could be examined. Formats: simple, json.\n",
                )],
        )
        .in_full(),
        command("make-mirror", " [options] <destination>", Run::MakeMirror, "Continuously copies keys to another cluster")
            .under(UTILITY)
            .flags(&[
                FlagSpec::new("prefix", Kind::Text, "mirror only the keys with this prefix"),
                FlagSpec::new("rev", Kind::Int, "skip the initial copy and mirror changes starting at this revision"),
                FlagSpec::new("max-txn-ops", Kind::Uint, "maximum number of operations in a transaction sent to the destination")
                    .default("128"),
                FlagSpec::new("dest-prefix", Kind::Text, "prefix that replaces --prefix in the destination"),
                FlagSpec::new("no-dest-prefix", Kind::Bool, "remove --prefix from the keys in the destination"),
                FlagSpec::path("dest-cert", "client certificate for the destination (PEM file)"),
                FlagSpec::path("dest-key", "private key for --dest-cert (PEM file)"),
                FlagSpec::path("dest-cacert", "CA bundle that verifies the destination's certificate (PEM file)"),
                FlagSpec::new("dest-insecure-transport", Kind::Bool, "connect to the destination without TLS unless a certificate, key or CA file is given")
                    .default("true"),
                FlagSpec::new("dest-user", Kind::Text, "name[:password] to authenticate with at the destination"),
                FlagSpec::new("dest-password", Kind::Text, "password to authenticate with at the destination"),
            ]),
        command("lock", " <lockname> [exec-command arg1 arg2 ...]", Run::Lock, "Acquires a named lock")
            .under(CONCURRENCY)
            .flags(&[FlagSpec::new("ttl", Kind::Int, "TTL of the lock's lease in seconds; if the holder crashes, the lock is released after this time").default("10")]),
        command("elect", " <election-name> [proposal]", Run::Elect, "Campaigns in a leader election, or observes one")
            .under(CONCURRENCY)
            .flags(&[FlagSpec::new("listen", Kind::Bool, "observe the election instead of campaigning").short('l')]),
        group(
            "auth",
            AUTHENTICATION,
            "Enables or disables authentication",
            &[
                command("enable", "", Run::AuthEnable, "Enables authentication"),
                command("disable", "", Run::AuthDisable, "Disables authentication"),
                command("status", "", Run::AuthStatus, "Shows whether authentication is enabled"),
            ],
        ),
        group(
            "user",
            AUTHENTICATION,
            "Manages users",
            &[
                command("add", " <user name or user:password> [options]", Run::UserAdd, "Adds a user").flags(&[
                    INTERACTIVE_PASSWORD,
                    FlagSpec::new("new-user-password", Kind::Text, "password of the new user"),
                    FlagSpec::new("no-password", Kind::Bool, "create the user without a password, for certificate authentication only"),
                ]),
                command("delete", " <user name>", Run::UserDelete, "Deletes a user"),
                command("get", " <user name> [options]", Run::UserGet, "Shows the roles of a user")
                    .flags(&[FlagSpec::new("detail", Kind::Bool, "also show the permissions of each role")]),
                command("list", "", Run::UserList, "Lists all users"),
                command("passwd", " <user name> [options]", Run::UserPasswd, "Changes the password of a user")
                    .flags(&[INTERACTIVE_PASSWORD]),
                command("grant-role", " <user name> <role name>", Run::UserGrantRole, "Grants a role to a user"),
                command("revoke-role", " <user name> <role name>", Run::UserRevokeRole, "Revokes a role from a user"),
            ],
        ),
        group(
            "role",
            AUTHENTICATION,
            "Manages roles",
            &[
                command("add", " <role name>", Run::RoleAdd, "Adds a role"),
                command("delete", " <role name>", Run::RoleDelete, "Deletes a role"),
                command("get", " <role name>", Run::RoleGet, "Shows the permissions of a role"),
                command("list", "", Run::RoleList, "Lists all roles"),
                command(
                    "grant-permission",
                    " [options] <role name> <permission type> <key> [endkey]",
                    Run::RoleGrantPermission,
                    "Grants a role permission to read or write keys",
                )
                .flags(PERMISSION_FLAGS),
                command(
                    "revoke-permission",
                    " <role name> <key> [endkey]",
                    Run::RoleRevokePermission,
                    "Revokes a permission from a role",
                )
                .flags(PERMISSION_FLAGS),
            ],
        ),
        group(
            "check",
            UTILITY,
            "Tests the performance and memory use of a cluster",
            &[
                command("perf", " [options]", Run::CheckPerf, "Measures write performance for one minute").flags(&[
                    LOAD,
                    FlagSpec::new("prefix", Kind::Text, "prefix for the test keys").default("/etcdctl-check-perf/"),
                    AUTO_COMPACT,
                    AUTO_DEFRAG,
                ]),
                command("datascale", " [options]", Run::CheckDatascale, "Measures how much memory a number of keys uses").flags(&[
                    LOAD,
                    FlagSpec::new("prefix", Kind::Text, "prefix for the test keys").default("/etcdctl-check-datascale/"),
                    AUTO_COMPACT,
                    AUTO_DEFRAG,
                ]),
            ],
        ),
        command("completion", " [bash|zsh|fish|powershell]", Run::Completion, "Prints a shell completion script")
            .under(UTILITY)
            .offers(Arguments::Words(complete::SHELLS))
.exactly(1)
            .long(
                "Prints a shell completion script for etcdctl. To load it in the current shell:\n\n  \
                 bash:        source <(etcdctl completion bash)\n  \
                 zsh:         source <(etcdctl completion zsh)\n  \
                 fish:        etcdctl completion fish | source\n  \
                 powershell:  etcdctl completion powershell | Out-String | Invoke-Expression\n\n\
                 To load it in every session, save the script in your shell's completion directory.\n",
            ),
        group(
            "downgrade",
            MAINTENANCE,
            "Manages a downgrade of the cluster version",
            &[
                command("validate", " <TARGET_VERSION>", Run::DowngradeValidate, "Checks whether the cluster can be downgraded to a version"),
                command("enable", " <TARGET_VERSION>", Run::DowngradeEnable, "Starts a downgrade to a version"),
                command("cancel", "", Run::DowngradeCancel, "Cancels a downgrade"),
            ],
        ),
        command("options", "", Run::Options, "Shows the global flags").under(UTILITY),
        command("help", " [command]", Run::Help, "Help about any command")
            .under(UTILITY)
            .offers(Arguments::Topics)
            .long("Help about any command: etcdctl help [path to command].\n"),
    ],
)
.persistent(GLOBAL)
.moved(MOVED)
.moved_flags(MOVED_FLAGS)
.headings(&[KEY_VALUE, MAINTENANCE, CONCURRENCY, AUTHENTICATION, UTILITY]);

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use cli::complete::complete;
    use cli::help::{help, usage};
    use cli::parse::parse;
    use cli::{Flags, Invocation, Outcome};

    use crate::GLOBAL_FLAGS;

    fn visit(path: &mut Vec<&'static Command>, seen: &mut usize) {
        // This panics if a default cannot be parsed.
        Flags::of(path);
        let here = *path.last().unwrap();
        assert_eq!(here.run.is_none(), !here.children.is_empty(), "{} is a group or a command", here.name);
        *seen += 1;
        for child in here.children {
            path.push(child);
            visit(path, seen);
            path.pop();
        }
    }

    #[test]
    fn the_table_is_well_formed() {
        let mut seen = 0;
        visit(&mut vec![&ROOT], &mut seen);
        assert!(seen > 60, "only {seen} commands");
        assert!(ROOT.children.iter().all(|child| ROOT.headings.contains(&child.heading)));
    }

    fn line(line: &str) -> Outcome<Run> {
        let words: Vec<Bytes> = line
            .split(' ')
            .filter(|word| !word.is_empty())
            .map(|word| Bytes::copy_from_slice(word.as_bytes()))
            .collect();
        parse(&ROOT, &words)
    }

    fn run(text: &str) -> Invocation<Run> {
        match line(text) {
            Outcome::Run(invocation) => invocation,
            other => panic!("{text:?} became {other:?}"),
        }
    }

    fn check_failure(text: &str, expected: &str) {
        match line(text) {
            Outcome::Usage(text, _) | Outcome::Unknown(text, _) => assert_eq!(text, expected),
            other => panic!("{text:?} became {other:?}"),
        }
    }

    #[test]
    fn flags_stand_anywhere() {
        let invocation = run("--endpoints a:1,b:2 -w json get k --endpoints=c:3 --limit 0x10 --prefix=f e");
        assert_eq!(invocation.command().name, "get");
        assert_eq!(invocation.args, ["k", "e"]);
        assert_eq!(invocation.flags.list("endpoints"), ["a:1", "b:2", "c:3"]);
        assert_eq!(invocation.flags.int("limit"), 16);
        assert!(!invocation.flags.bool("prefix") && invocation.flags.is_given("prefix"));
        assert_eq!(invocation.flags.text("write-out"), "json");
    }

    #[test]
    fn words_may_be_cut_and_dashes_end_flags() {
        assert_eq!(run("mem li").command().name, "list");
        let invocation = run("pu k -- -v --x");
        assert_eq!(invocation.args, ["k", "-v", "--x"]);
        assert_eq!(invocation.before_dash, Some(1));
        // A flag value before the command must not be mistaken for the command.
        assert_eq!(run("-w get put k").command().name, "put");
        assert_eq!(run("elect -lwjson e").flags.text("write-out"), "json");
    }

    #[test]
    fn what_pflag_refuses() {
        check_failure("get --bogus k", "unknown flag: --bogus");
        check_failure("get -x k", "unknown shorthand flag: 'x' in -x");
        check_failure("get k -w", "flag needs an argument: 'w' in -w");
        check_failure("get k --rev", "flag needs an argument: --rev");
        check_failure("get k --=3", "bad flag syntax: --=3");
        check_failure(
            "get k --rev x",
            "invalid argument \"x\" for \"--rev\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
        );
        check_failure(
            "get k --prefix=maybe",
            "invalid argument \"maybe\" for \"--prefix\" flag: strconv.ParseBool: parsing \"maybe\": invalid syntax",
        );
        check_failure("bogus", "unknown command \"bogus\" for \"etcdctl\"");
        check_failure("gte", "unknown command \"gte\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n");
        check_failure(
            "e k",
            "unknown command \"e\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n\tdel\n\tendpoint\n\telect\n",
        );
    }

    #[test]
    fn help_is_shown_on_request() {
        for text in ["", "--help", "lease", "lease bogus --help", "get --help k", "lease -h grant"] {
            assert!(matches!(line(text), Outcome::Help(_)), "{text:?}");
        }
        assert_eq!(run("--version").command().name, "version");
    }

    #[test]
    fn commands_that_retcd_adds_are_suggested() {
        for (typed, meant) in [
            ("docter", "\tdoctor\n"),
            ("hist", "\thistory\n"),
            ("member replce", "\treplace\n"),
            ("play", "use: etcd play"),
            ("preflight", "use: etcd preflight"),
        ] {
            assert!(matches!(line(typed), Outcome::Unknown(text, _) if text.contains(meant)), "{typed}");
        }
    }

    /// Regression test: `user remove` suggested `member remove`.
    #[test]
    fn suggestions_stay_with_the_same_kind_of_object() {
        for (typed, meant) in [
            ("user remove root", Some("delete")),
            ("role rm reader", Some("delete")),
            ("member delete m1", Some("remove")),
            ("remove key", Some("del")),
            ("alarm remove", None),
            ("lease defrag", None),
        ] {
            let Outcome::Unknown(text, _) = line(typed) else { panic!("{typed} is a command") };
            let suggested = text.split_once("Did you mean this?").map(|(_, names)| names.trim());
            assert_eq!(suggested, meant, "{typed}");
        }
    }

    #[test]
    fn moved_commands_name_their_replacement() {
        check_failure(
            "cluster-health",
            "unknown command \"cluster-health\" for \"etcdctl\", use: etcdctl endpoint health --cluster",
        );
        check_failure(
            "health",
            "unknown command \"health\" for \"etcdctl\"\n\nDid you mean this?\n\tendpoint health\n",
        );
        check_failure("get k --prefx", "unknown flag: --prefx\n\nDid you mean this?\n\t--prefix\n");
        for (was, _) in MOVED {
            assert!(ROOT.child(was.as_bytes()).is_none(), "{was} is a command, or the beginning of one");
        }
    }

    #[test]
    fn the_root_help_has_all_headings_and_no_flags() {
        let text = help(&[&ROOT], GLOBAL_FLAGS);
        for heading in ROOT.headings {
            assert!(text.contains(&format!("\n\n{heading}\n  ")), "{heading}");
        }
        assert!(!text.contains("Flags:"));
        assert!(text.ends_with("(applies to all commands).\n"));
        assert!(text.contains("\n  make-mirror "));
    }

    #[test]
    fn the_help_of_a_command_below_a_group() {
        let endpoint = ROOT.child(b"endpoint").unwrap();
        let hashkv = endpoint.child(b"hashkv").unwrap();
        let text = usage(&[&ROOT, endpoint, hashkv], GLOBAL_FLAGS);
        let expected = "Usage:\n  etcdctl endpoint hashkv [flags]\n\nFlags:\n  -h, --help      help for hashkv\n      --rev int   ";
        assert!(text.starts_with(expected), "{text}");
        assert!(text.contains("\n\nGlobal Flags:\n      --cluster   "), "{text}");
    }

    fn check_candidates(line: &[&'static str], expected: &str) {
        let words: Vec<Bytes> = line.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
        assert_eq!(complete(&ROOT, &words, false), expected, "{line:?}");
    }

    #[test]
    fn candidates_come_from_the_table() {
        check_candidates(&["le"], "lease\n:4\n");
        check_candidates(&["lease", ""], "grant\nkeep-alive\nlist\nrevoke\ntimetolive\n:4\n");
        check_candidates(&["get", "--order", ""], "ASCEND\nDESCEND\n:4\n");
        check_candidates(&["-w", "j"], "json\n:4\n");
        check_candidates(&["--write-out=t"], "--write-out=table\n:4\n");
        check_candidates(&["get", "k", "--min"], "--min-create-rev\n--min-mod-rev\n:4\n");
        check_candidates(&["snapshot", "save", ""], ":0\n");
        check_candidates(&["completion", "f"], "fish\n:4\n");
        check_candidates(&["help", "mem"], "member\n:4\n");
        check_candidates(&["help", "member", "a"], "add\n:4\n");
    }

    #[test]
    fn each_backup_group_names_the_subcommands_of_the_other() {
        let (ctl, utl) = (ROOT.child(b"backup").unwrap(), etcdutl::ROOT.child(b"backup").unwrap());
        let ctl_names: Vec<_> = ctl.children.iter().map(|child| child.name).collect();
        let utl_names: Vec<_> = utl.children.iter().map(|child| child.name).collect();

        for (tool, names, moved, help) in
            [("etcdctl", ctl_names, utl.moved, utl.long), ("etcdutl", utl_names, ctl.moved, ctl.long)]
        {
            for name in names {
                let command = format!("{tool} backup {name}");
                assert!(
                    moved.iter().any(|(was, now)| *was == name && now.starts_with(&command)),
                    "{command}"
                );
                assert!(help.contains(name), "{command}");
            }
        }
    }
}
