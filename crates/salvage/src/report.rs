//! What a salvage found: its findings, and the state of the new database.

use bytes::Bytes;

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Worth knowing, but no data is affected.
    Note,
    /// Data may be missing or wrong.
    Doubt,
    /// Data is missing.
    Loss,
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        /// The kind of a finding.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $($(#[$doc])* $variant,)*
        }

        impl Code {
            /// Returns the name in reports. It never changes after a release.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

codes! {
    /// The database, or some of its pages, could not be read, or a snapshot file does not match its checksum.
    DatabaseDamaged "database-damaged",
    /// Parts of the WAL could not be read, or were corrected.
    WalDamaged "wal-damaged",
    /// The WAL is missing or ends early, so the last writes are unknown.
    WalEnd "wal-end",
    /// The database and the WAL contradict each other.
    FilesDisagree "files-disagree",
    /// Lost or damaged records were rebuilt from the WAL, or taken from a database that the leader had sent.
    Rebuilt "rebuilt",
    /// Records of some revisions are in neither file.
    RevisionGaps "revision-gaps",
    /// Entries that the database had not applied are missing from the WAL.
    MissingEntries "missing-entries",
    /// Entries were applied that the WAL does not mark as committed.
    UncommittedEntries "uncommitted-entries",
    /// The outcome of some requests could not be determined.
    UnverifiedRequests "unverified-requests",
    /// A lost write may have changed or deleted these keys.
    KeysMayBeStale "keys-may-be-stale",
    /// The values of these keys may be damaged.
    ValuesMayBeDamaged "values-may-be-damaged",
    /// Leases are lost.
    LeasesLost "leases-lost",
    /// Users, roles, or the knowledge whether authentication was enabled are lost.
    AuthLost "auth-lost",
    /// Alarms were not carried over.
    AlarmsCleared "alarms-cleared",
    /// Other members may hold newer data.
    OtherMembers "other-members",
    /// Data was taken from the database, and the WAL cannot confirm it.
    UnverifiedData "unverified-data",
}

/// Consecutive revisions or entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first of them.
    pub first: u64,
    /// The last of them, if it is known.
    pub last: Option<u64>,
}

/// One thing that the user should know about the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// Its kind.
    pub code: Code,
    /// The explanation.
    pub text: String,
    /// The revisions that it concerns.
    pub revisions: Vec<Span>,
    /// The Raft entries that it concerns.
    pub entries: Vec<Span>,
    /// The keys that it concerns, in ascending order.
    pub keys: Vec<Bytes>,
    /// The leases that it concerns.
    pub leases: Vec<i64>,
}

impl Finding {
    /// Creates a finding without lists.
    pub fn new(severity: Severity, code: Code, text: impl Into<String>) -> Self {
        Self {
            severity,
            code,
            text: text.into(),
            revisions: Vec::new(),
            entries: Vec::new(),
            keys: Vec::new(),
            leases: Vec::new(),
        }
    }

    pub(crate) fn note(code: Code, text: impl Into<String>) -> Self {
        Self::new(Severity::Note, code, text)
    }

    pub(crate) fn doubt(code: Code, text: impl Into<String>) -> Self {
        Self::new(Severity::Doubt, code, text)
    }
}

/// The state of authentication in the new database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Auth {
    /// Disabled, as in the source.
    #[default]
    Disabled,
    /// Enabled, with the root user of the source.
    Enabled,
    /// Enabled as a precaution, or with a new root user. The root user may have no password.
    Locked,
}

/// The result of a salvage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The findings, the most severe first.
    pub findings: Vec<Finding>,
    /// The number of keys in the new database.
    pub keys: usize,
    /// The revision of the new database, which the caller still has to raise.
    pub revision: i64,
    /// The state of authentication.
    pub auth: Auth,
}

impl Report {
    /// Adds a finding after all that are at least as severe.
    pub fn add(&mut self, finding: Finding) {
        let position = self.findings.partition_point(|other| other.severity >= finding.severity);
        self.findings.insert(position, finding);
    }

    /// Returns the severity of the worst finding.
    pub fn severity(&self) -> Severity {
        self.findings.first().map_or(Severity::Note, |finding| finding.severity)
    }
}
