// The answers of /api/node, /api/keys, /api/key, /api/conflicts and /api/top. Users' bytes arrive escaped, and are untrusted text.

import type { Conflict } from "./status.js";

export interface Excerpt {
  text: string;
  cut: boolean;
}

export interface Contrast {
  offset: number;
  before: string;
  text: string;
  after: string;
  "cut-before": boolean;
  cut: boolean;
}

export interface ConflictPage {
  conflicts: Conflict[];
  cursor: string | null;
  missing: string[];
}

export interface KeyPage {
  keys: { name: Excerpt; type: string; length: number | null; end: string | null; ref: string | null }[];
  cursor: string | null;
  sources: { name: string; stale: string | null }[];
}

export interface KeyView {
  key: string;
  db: number;
  slot: number;
  shard: number | null;
  partition: number | null;
  home: string | null;
  verdict: Replica["verdict"];
  summary: string;
  reference: string;
  value: StoredValue | null;
  replicas: Replica[];
  siblings: SiblingGroup[];
  "more-siblings": boolean;
  "siblings-denied": string | null;
}

export interface StoredValue {
  type: string;
  length: number | null;
  memory: number | null;
  "deadline-ms": number | null;
  preview: { name: Excerpt | null; value: Excerpt }[];
}

export interface Replica {
  name: string;
  "display-name": string;
  region: string;
  role: string;
  state: string;
  "lag-ms": number | null;
  "lag-records": number | null;
  verdict: "same" | "similar" | "unknown" | "differs";
  detail: string;
  differences: { name: Contrast | null; index: number | null; own: Contrast | null; reference: Contrast | null }[];
  "difference-count": number;
  value: StoredValue | null;
}

export interface SiblingGroup {
  type: string;
  name: Excerpt;
  values: Sibling[];
}

export interface Sibling {
  region: string | null;
  "at-ms": number | null;
  type: string | null;
  value: Excerpt;
  length: number | null;
  contrast: Contrast | null;
  command: string | null;
}

export interface Part<Row> {
  rows: Row[];
  total: number;
  error: string | null;
}

export interface NodeDetails {
  slow: Part<{ "at-ms": number; "duration-us": number; words: string[]; client: string; "client-name": string }>;
  commands: Part<{ name: string; calls: number; "total-us": number; errors: number }>;
  clients: Part<{ address: string; name: string; user: string; command: string; "age-s": number; "idle-s": number; memory: number }>;
  settings: Part<Setting>;
  uncompared: string[];
}

export interface Setting {
  name: string;
  value: string | null;
  default: string;
  uniform: boolean;
  others: [string, string][];
}

export interface Estimate {
  value: number;
  error: number;
}

export interface Rates {
  "commands-per-s": Estimate;
  "ns-per-s": Estimate;
  "bytes-per-s": Estimate;
}

export interface Top {
  prefix: string;
  memory: {
    keys: number;
    bytes: number;
    prefixes: { prefix: string | null; db: number | null; depth: number; bytes: Estimate; keys: Estimate }[];
    largest: { db: number; name: Excerpt; type: string; bytes: number }[];
    sources: string[];
    warnings: string[];
    error: string | null;
  };
  activity: {
    keys: (Rates & { db: number; name: Excerpt })[];
    clients: (Rates & { address: string; user: string; name: string })[];
    "keys-error": string | null;
    "clients-error": string | null;
    warnings: string[];
  };
}
