// The JSON that src/commands/web/ makes. Only this program's own page reads it, so any release may change it.

export interface State {
  overview: Overview;
  points: Point[];
  /** Whether this browser gets the details without a login. */
  is_open: boolean;
}

export type Overview = {
  version: string;
  /** Changes when the node restarts. */
  run: string;
  listen: string | null;
  cores: number;
  /** What `gridkv-node backup` has reported, and the greatest lag of an export. */
  remote_backup: { age_seconds: number | null; overdue: boolean } | null;
  export_lag_ms: number | null;
} & ({ cluster: null; status: Verdict } | { cluster: Cluster; status: Status });

export interface Verdict {
  state: string;
  to_do: string | null;
  possible_loss?: string | null;
  too_few_shards?: string | null;
  sequence?: { peer: string | null } | null;
}

/** A part of `admin status --json`. */
export interface Status extends Verdict {
  replication: string;
  replicas: number;
  failures_tolerated: number;
  critical_zones: string[];
  members: { present: number; alive: number };
  lag: { replicas: { no: number; seconds: number; syncing: number }[] } | null;
}

export interface Cluster {
  members: Member[];
  layouts: Layout[];
  /** For each shard the index of its layout. */
  shards: number[];
  behind: [shard: number, member: number, ms: number][];
}

/** A part of a row of `admin members --json`. */
export interface Member {
  no: number;
  peer: string;
  client: string;
  cores: number;
  zone: string;
  standing: "up" | "draining" | "away" | "lost";
  alive: boolean;
  me: boolean;
  leader: boolean;
  voter: boolean;
  shards: number;
  filling: number;
  orders: number;
  round_trip_ms: number | null;
  slow: boolean;
  link_broken: boolean;
}

export interface Layout {
  primary: number | null;
  copies: number[];
  filling: number[];
  joining: number | null;
  leaving: number | null;
  state: "ok" | "moving" | "degraded" | "blocked";
}

/** The second `at` since the node's start. Rates are per second, latencies in nanoseconds. */
export interface Point {
  at: number;
  commands: number;
  errors: number;
  hits: number;
  misses: number;
  p50: number | null;
  p99: number | null;
  memory: number;
  memory_limit: number;
  keys: number;
  clients: number;
  commands_total: number;
  errors_total: number;
  spanning: number;
  spanning_microseconds: number;
  spanning_retries: number;
  spanning_waits: number;
  leased_reads: number;
  unleased_reads: number;
}

/** A list is null if the user has no right to it. Ages are in seconds, `took` in nanoseconds. */
export interface Details {
  user: string;
  slow: { age: number; took: number; words: string[]; truncated: boolean; client: string }[] | null;
  hot_keys: HotKey[] | null;
  clients: Client[] | null;
  rules: TogetherRule[] | null;
}

/** Only a learned rule has the optional fields. The sizes are null while a shard does not answer. */
export interface TogetherRule {
  rule: string;
  origin: "setting" | "operator" | "learned";
  keys: number | null;
  bytes: number | null;
  database?: number;
  group?: string | null;
  group_bytes?: number | null;
  transactions_per_second?: number | null;
  hot_key?: string | null;
}

export interface HotKey {
  key: string;
  truncated: boolean;
  database: number;
  reads_per_second: number;
  writes_per_second: number;
}

export interface Client {
  address: string;
  name: string;
  user: string;
  library: string;
  age: number;
  idle: number;
  commands: number;
  last: string | null;
  buffers: number;
}
