// The parts of GET /api/status and /api/lag-history that the console reads. Every string is untrusted text.

export type Health = "healthy" | "degraded" | "down";

export interface Status {
  health: Health;
  summary: string;
  risk: string | null;
  mode: "single-leader" | "multi-leader" | "leaderless";
  cluster: string;
  asked: string;
  "at-ms": number;
  incidents: Incident[];
  nodes: Member[];
  links: Link[];
  groups: Group[];
  failovers: Failover[];
  receipts: Receipt[];
  conflicts: { total: number; recent: Conflict[] } | null;
  "cross-slot": { text: string; advice: string; samples: CrossSlotSample[] } | null;
  hints: Hint[];
  "default-home": DefaultHome | null;
  homes: Home[];
  "home-forwarding": { from: string; to: string; commands: number; "latency-ms": number | null }[];
  "changes-slots": ChangesSlot[];
  placement: { n: number; moving: number; shards: Shard[] } | null;
  membership: { change: string | null } | null;
  sharding: { shards: SlotOwner[]; rebalance: Rebalance } | null;
}

/** A shard of a single-leader cluster. */
export interface SlotOwner {
  shard: number;
  slots: string;
  "slot-count": number;
  draining: boolean;
}

export interface Rebalance {
  running: boolean;
  "slots-moved": number;
  "slots-left": number;
  migration: string | null;
  "waiting-for": string | null;
}

export interface Incident {
  kind: string;
  health: Health;
  cause: string;
  effects: string[];
  see: string;
  advice: string;
  command: string;
  remedies: string[];
}

export interface LagHistory {
  "from-ms": number;
  "step-ms": number;
  nodes: { name: string; "display-name": string; "lag-ms": (number | null)[]; "lag-records": (number | null)[] }[];
  missing: string[];
  load: ({ name: string } & Record<Measure, (number | null)[]>)[];
}

type Measure =
  | `${"commands" | "errors" | "hits" | "misses" | "evictions"}-per-s`
  | `${"p50" | "p99" | "p999"}-us`
  | `${"memory" | "disk"}${"" | "-limit"}`
  | "refuses-writes";

/** Five seconds on one node. */
export type Load = { "at-ms": number } & Record<Measure, number | null>;

export interface Usage {
  used: number;
  limit: number | null;
  "left-ms": number | null;
  evicts: boolean;
}

export interface Member {
  /** The key by which other entries refer to the node. */
  name: string;
  "display-name": string;
  node: string;
  group: string;
  shard: number | null;
  region: string;
  zone: string;
  role: "leader" | "follower" | "witness" | "replica";
  state: string;
  healthy: boolean;
  error: string | null;
  "writes-refused": string | null;
  capacity: { memory: Usage | null; disk: Usage | null };
  load: Load | null;
  address: string;
  http: string | null;
  "lag-ms": number | null;
  "lag-records": number | null;
  version: string | null;
  "uptime-s": number | null;
  memory: number | null;
  clients: number | null;
  keys: number | null;
  scrub: ScrubCheck[] | null;
}

export interface ScrubCheck {
  check: string;
  state: string;
  position: number;
  total: number;
  "verified-age-ms": number | null;
  unverified: string | null;
  faults: string[];
  found: number;
  repaired: number;
}

export interface Link {
  from: string;
  to: string;
  kind: "follower" | "peer";
  up: boolean;
  state: string;
  "lag-ms": number | null;
  "lag-records": number | null;
  "lag-bytes": number | null;
  error: string | null;
}

export interface Group {
  name: string;
  shard: number | null;
  leader: string | null;
  epoch: number | null;
  failover: string;
  acks: string | null;
  fsync: string | null;
  guarantee: Guarantee | null;
  backup: Backup | null;
}

export interface Guarantee {
  acknowledgements: string;
  writes: string;
  "acknowledged-writes-survive": string[];
  "may-be-lost-on-power-loss-records": number | null;
  "may-be-lost-on-power-loss-ms": number | null;
  "may-be-lost-on-failover-records": number | null;
  "may-be-lost-on-failover-ms": number | null;
}

export interface Backup {
  state: string;
  "newest-write-age-ms": number | null;
  "lag-ms": number | null;
  "base-age-ms": number | null;
  gaps: number;
  "last-error": string | null;
  warning: string | null;
}

export interface Failover {
  group: string;
  epoch: number;
  from: string;
  to: string;
  "first-lsn": number;
  "at-ms": number | null;
}

export interface Receipt {
  node: string;
  group: string;
  id: string;
  "failover-epoch": number | null;
  "cut-at-ms": number;
  records: number;
  "acknowledged-records": number | null;
  lossless: boolean;
  keys: number;
  "keys-named": string[];
  "dropped-at-ms": number | null;
}

export interface CrossSlotSample {
  command: string;
  calls: number;
  "age-ms": number;
  keys: string[];
}

export interface Conflict {
  kind: string;
  db: number;
  key: string;
  "key-cut": boolean;
  "key-ref": string | null;
  field: string;
  state: "open" | "resolved" | null;
  "kept-type": string | null;
  "lost-type": string | null;
  "kept-region": string;
  "kept-at-ms": number;
  "lost-region": string;
}

export interface DefaultHome extends Home {
  text: string;
  waits: { prefix: string; db: number; commands: number; "waited-ms": number; "make-local": string }[];
  advice: string | null;
}

export interface Home {
  prefix: string;
  /** The default home has none. */
  db: number | null;
  region: string | null;
  local: boolean;
  /** A majority elects the home, and `region` is only the preferred one. */
  majority: boolean;
  elected: string | null;
  state: string;
  "changed-ms": number;
  "waiting-for": string[];
  overlaps: { region: string; "until-ms": number | null }[];
  "unreachable-from": string[];
  durable: boolean | null;
  "not-durable": string[];
}

export interface Hint {
  node: string;
  for: string[];
  shards: number;
  records: number;
  bytes: number;
}

export interface ChangesSlot {
  name: string;
  match: string | null;
  into: string | null;
  state: string;
  error: string | null;
  "lag-bytes": number | null;
  "lag-ms": number | null;
  group: string | null;
}

export interface Shard {
  shard: number;
  assigned: string[];
  serving: string[];
}
