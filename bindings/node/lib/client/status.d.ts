// The status of a node: the same JSON as its `/status`. `src/node/status.rs` explains each field.
// Invariant: later versions of quorate add fields, and rename none. Ids are 13 hexadecimal digits.

export type Role = "leader" | "follower" | "observer";

/** `left` is a clean shutdown. `died` is a proven crash, and `gone` a silence after which the node was removed. */
export type ProcessState = "starting" | "running" | "stalled" | "leaving" | "left" | "silent" | "died" | "gone";

/** A `note` may be intended or brief, and does not count as a problem. */
export type Severity = "ok" | "note" | "warning" | "critical";

/** One finding of a node's verdict. The wording can change between releases. */
export interface Notice {
  severity: Severity;
  subject: "service" | "margin" | "process" | "state" | "node" | "summary";
  title: string;
  cause: string;
  /** What to do with this cluster's settings. It may be empty. */
  remedy: string;
}

/** A node as another one sees it. */
export interface MemberStatus {
  id: string;
  name: string;
  address: string;
  host: string;
  zone: string;
  version: string;
  alive: boolean;
  state: ProcessState;
  /** Its configured name, or else its name in PM2, its pod or its host. */
  process: string;
  /** Only its gateway knows that of a light node. */
  pid: number | null;
  /** Whether it has a copy of the state. */
  copy?: boolean;
  role: Role | null;
  session: string | null;
  /** How many keys, fields and members are bound to this node's session, and so are deleted when that session ends. */
  bound: number;
}

/** The messages between this node and one other. */
export interface PeerStreamStatus {
  peer: string;
  up: boolean;
  queued_bytes: number;
  dropped: number;
  sent: number;
  sent_bytes: number;
  withheld: number;
  prunes_held: number;
  prunes_made: number;
  grafts: number;
  reconnects: number;
  received: number;
  missed: number;
  unreliable_sent: number;
  unreliable_unsent: number;
  unreliable_received: number;
  unreliable_missing: number;
  unreliable_stale: number;
}

export interface Status {
  node: {
    id: string;
    name: string;
    address: string;
    state: "joining" | "syncing" | "ready" | "halted" | "leaving";
    /** Why it cannot serve, unless it is ready. */
    reason: string | null;
    certificate_expires_ms: number | null;
    /** How long its event loop has been blocked. `null` unless that is longer than `cluster.session_timeout`. */
    stalled_ms: number | null;
    /** Whether it has a copy of the state. */
    copy?: boolean;
    /** The replica that serves it, if it is a light node. */
    gateway?: string | null;
  };
  /** `served` counts the light nodes whose gateway this node is. */
  counts?: { members: number; alive: number; replicas: number; replicas_alive?: number; light: number; served: number };
  /** Present if the fleet has a store. The counters are those of this process. */
  store?: {
    address: string;
    /** Null on a light node, and until the store has a copy. */
    copy_age_ms: number | null;
    reads: number;
    writes: number;
    lists: number;
    deletes: number;
    sent_bytes: number;
    received_bytes: number;
  };
  cluster: {
    /** The cluster's name. */
    id: string;
    epoch: number;
    formation: string | null;
    origin: string | null;
    level: number;
    level_supported: number;
    level_outlook: string | null;
    settings: Record<string, string>;
    settings_overridden: Record<string, string>;
  };
  raft: {
    role: Role;
    leader: string | null;
    term: number;
    applied: number;
    last_log: number;
    last_log_term: number;
    lag: number;
    log_entries: number;
    log_bytes: number;
  };
  follow: {
    source: string | null;
    lag_entries: number;
    lag_ms: number;
    delay_median_ms: number;
    delay_p99_ms: number;
    snapshot_chunks: number;
    feeds: number;
  };
  voters: string[];
  /** All known nodes, this one too. */
  members: MemberStatus[];
  lanes: PeerStreamStatus[];
  subscribers: {
    count: number;
    subscriptions: number;
    queued: number;
    queued_bytes: number;
    lost_slow: number;
    lost_link: number;
    lost_uncounted: number;
    replaced: number;
    cut: number;
  };
  sessions: number;
  bound: number;
  waiting: number;
  /** The last decision about voters; null unless this node leads. */
  manager: { decision: string; at_ms: number } | null;
  requests: { count: number; failed: number; micros: number; classes: number[] };
  messages: { published: number; unreliable: number; delivered: number };
  /** How many keys of each type there are. */
  keys: Record<string, number>;
  /** The node's verdict on the cluster, with the worst notice first. */
  health: { severity: Severity; notices: Notice[] };
  /** The warnings and critical notices as plain texts, without those that other nodes report about themselves. */
  problems: string[];
  state_bytes: number;
  state_max_bytes: number | null;
  /** Whether any key could be evicted to make space once the state reaches `state_max_bytes`. */
  state_is_evictable: boolean;
  evicted_keys: number;
}
