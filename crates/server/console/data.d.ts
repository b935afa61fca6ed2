// The answers of /api/node, /api/keys and /api/key. Users' bytes arrive escaped, and are untrusted text.

export interface Excerpt {
  text: string;
  cut: boolean;
}

export interface KeyPage {
  keys: { name: Excerpt; type: string }[];
  cursor: string | null;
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
  value: StoredValue | null;
}

export interface SiblingGroup {
  type: string;
  name: Excerpt;
  values: { region: string | null; "at-ms": number | null; value: Excerpt; command: string | null }[];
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
