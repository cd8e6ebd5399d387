// The types of the server's responses. 64-bit numbers are strings, and IDs are hexadecimal.

export type Octets = string | { base64: string };
export type Span = { from: Octets; to: Octets; prefix?: boolean };
export type Problem = { code: string; text: string };

export type Facts = {
  command: string[];
  endpoints: string[];
  name: string | null;
  readOnly: boolean;
  backups: boolean;
  archive: boolean;
  user: string | null;
  authentication: boolean | null;
  /** The ranges that the user may read, and those that the user may write. */
  spans: Span[];
  writable: Span[];
  logoutNotice: string | null;
  problem: Problem | null;
};

export type Now = { revision: string; stale: string | null };

export type Folder = { folder: Octets; span: Span };
export type Leaf = { key: Octets; revision: string; lease: string | null };
export type Children = { entries: (Folder | Leaf)[]; next: Octets | null };

export type Kind = { kubernetes?: string; isText?: boolean; isWhole?: boolean; encrypted?: string };
export type Entry = {
  key: Octets;
  value: Octets | null;
  hidden: boolean;
  kind: Kind;
  /** The decoded form of a binary value. */
  shown?: string | null;
  size: number;
  created: string;
  revision: string;
  version: string;
  lease: string | null;
};

/** `at` is a revision at which this version can still be read. */
export type Version = { revision: string; at: string; version: string; size: number; lease: string | null };
export type History = { versions: Version[]; next: string | null; end: "created" | "compacted" | null };

export type Change = { deleted: boolean; key: Octets; revision: string; version: string; size: number; lease: string | null };
export type MassDeletion = { first: string; last: string; count: number; prefix: Octets; atLeast?: boolean };
export type Changes = { changes: Change[]; count: number; massDeletions?: MassDeletion[]; from: string; compacted: boolean };
export type Watched = { watch: string; changes?: Change[]; leftOut?: number; ended?: string };

export type Found = { key: Octets; excerpt?: [string, string, string] };
export type Search = { looked: number; found: Found[]; next: Octets | null };
export type Measure = { folders: [Octets, number, number][]; largest: [Octets, number][]; next: Octets | null };

export type Lease = { id: string; seconds: number; granted: number; keys: Octets[]; keyCount: number; problem?: string };
export type Leases = { leases: Lease[]; count: number; next: string | null };
export type Holder = { key: Octets; lease: string; seconds: number; created: string };
export type Locks = { locks: { name: Octets; holders: Holder[] }[]; looked: number; denied: number; count: number };

export type Grant = { kind: "read" | "write" | "readwrite"; span: Span };
export type People = {
  on: boolean;
  whole: boolean;
  users: { name: string; roles: string[] }[];
  roles: { name: string; grants: Grant[] }[];
};

/** Times are seconds since 1970. */
export type Outage = { since: number; lastRunning: number | null };

export type Member = { id: string; name: string; peerUrls: string[]; clientUrls: string[]; learner: boolean; outage: Outage | null };
export type Status = {
  endpoint: string;
  problem?: string;
  denied?: boolean;
  member: string;
  milliseconds: number;
  version: string;
  leader: string | null;
  term: string;
  index: string;
  applied: string;
  revision: string;
  size: number;
  used: number;
  quota: number;
  errors: string[];
};
export type Members = { members: Member[]; endpoints: Status[]; alarms: { member: string; kind: string }[] };
export type Figures = Record<"memory" | "writes" | "syncs" | "syncSeconds" | "calls" | "leaderChanges", number | null>;
export type Metrics = { endpoints: { endpoint: string; problem?: string; figures?: Figures }[] };

/** Times are milliseconds since 1970, and 0 if unknown. */
export type Backup = { endpoint: string; problem?: string; archive: string; shipper: string; index: string; until: number; full: number; since: number; errors: string[] };

export type BackupVerdict = {
  state: "healthy" | "warning" | "starting" | "failing" | "unknown" | "off";
  archives: string[];
  range: { from: number; to: number } | null;
  findings: Finding[];
};

/** `requests`, `syncs` and `syncSeconds` are totals since the member started. */
export type OverviewFigures = Record<"keys" | "requests" | "readSeconds" | "syncs" | "syncSeconds", number | null> & { revision: string };

export type OverviewMember = {
  id: string;
  name: string;
  role: "leader" | "follower" | "learner";
  available: boolean;
  state: string;
  text: string;
  outage: Outage | null;
  product: "etcd" | "retcd" | null;
  productVersion: string | null;
  version: string | null;
  quotaPercent: number | null;
  quota: number | null;
  fileBytes: number | null;
  usedBytes: number | null;
  figures: OverviewFigures | null;
};

export type Overview = {
  name: string | null;
  id: string | null;
  health: "healthy" | "warning" | "unhealthy" | "unavailable" | "unknown";
  voters: number;
  responding: number;
  available: number;
  toleranceKnown: boolean;
  alarm: string | null;
  cluster_writes: Writes;
  members: OverviewMember[];
  findings: Finding[];
  unseen: Report["unseen"];
  backup: BackupVerdict;
};

export type Finding = {
  code: string;
  level: "warning" | "error";
  members: string[];
  text: string;
  measured: string | null;
  limit: string | null;
  next: string;
  manual: string;
  consequences: Finding[];
};
export type Writes = { accepted: boolean | null; text: string };
export type Report = { well: boolean; cluster_writes: Writes; members: string[]; findings: Finding[]; unseen: { what: string; why: string }[] };

/** One row of `etcdctl top -w json`. The name is already escaped. */
export interface TopRow {
  name: string;
  kind: "named" | "unnamed" | "other" | "total";
  weight_percent: number;
  requests_per_second: number;
  writes_per_second: number;
  bytes_in_per_second: number;
  bytes_out_per_second: number;
  keys_visited_per_second: number;
  watches: number;
  events_per_second: number;
  live_keys: number | null;
  live_bytes: number | null;
  history_bytes: number | null;
  errors_per_second: number;
  quota_percent: number | null;
  load_history?: number[];
}

export interface TopReport {
  by: "prefix" | "namespace" | "user" | "client" | "call";
  seconds: number;
  members: string[];
  missing: { member: string; reason: string }[];
  warnings: string[];
  space: { member: string; age_ms: number; quota_bytes: number } | null;
  total: TopRow;
  rows: TopRow[];
}

export type ArchiveQuery = { key: Octets; prefix?: boolean; deletions?: boolean; reveal?: boolean };
export type ArchiveChange = { key: Octets; isText: boolean; before: string; after: string };
export type ArchiveRow = { revisions: string; time: string; user: string | null; summary: string; count: number; changes: ArchiveChange[] };
/** A suggestion is the flags of an undo, or the reason why there is none. */
export type ArchiveFound = { rows: ArchiveRow[]; count: number; from: string; to: string; until: string | null; hasEarlier: boolean; problems: string[]; suggestions: (Octets[] | string)[] };
