export interface ClusterOptions {
  /** The number of nodes: by default 3, 3 per shard, or 1 per region. */
  nodes?: number;
  shards?: number;
  /** The names of the regions of a multi-leader cluster. */
  regions?: readonly string[];
  leaderless?: boolean;
  /** Milliseconds between regions or leaderless nodes. */
  roundTrip?: number;
  /** Followers answer writes with READONLY, like Redis replicas. By default they forward writes to the leader. */
  readonlyFollowers?: boolean;
  /** Parameters of `trefoil server`, such as `{ acks: "async" }`. */
  parameters?: Record<string, string | number | boolean>;
  /** A context of `node:test`. The cluster ends with that test, and shows its logs if the test fails. */
  test?: { after(hook: () => Promise<void>): void; diagnostic(message: string): void; readonly passed?: boolean };
}

/** One server. It keeps its address and its data when it is killed and started again. */
export interface ClusterNode {
  readonly name: string;
  readonly url: string;
  readonly host: string;
  readonly port: number;
  readonly region: string | null;
  readonly shard: number | null;
  /** Delays its traffic with the other nodes by this many milliseconds each way. */
  delay(ms: number): Promise<void>;
  /** Cuts it off from all other nodes. Clients still reach it. */
  partition(): Promise<void>;
  /** Stops writes from being replicated to or from it. Votes and forwarded commands still pass. */
  pauseReplication(): Promise<void>;
  /** Crashes it with SIGKILL. */
  kill(): Promise<void>;
  /** Starts it again, and resolves when it answers. It may still have to catch up. */
  start(): Promise<void>;
}

export interface Cluster {
  readonly nodes: readonly ClusterNode[];
  /** The only leader. During a failover, this waits for the new one. */
  leader(): Promise<ClusterNode>;
  /** The leader of each shard or region. A leaderless cluster has none. */
  leaders(): Promise<ClusterNode[]>;
  /** The running nodes other than the leaders. A leaderless cluster has none. */
  followers(): Promise<ClusterNode[]>;
  /** Cuts these nodes or named regions off from the rest. They still reach each other. */
  partition(...nodes: (ClusterNode | string)[]): Promise<void>;
  /** Ends all delays, partitions and pauses. Killed nodes stay down. */
  heal(): Promise<void>;
  /** Waits until the running nodes have each other's writes, by default for at most a minute. */
  waitConverged(timeoutMs?: number): Promise<void>;
  /** The last lines of each node's log. */
  logs(): string;
  /** Kills the nodes, and deletes their data. A second call does nothing. */
  stop(): Promise<void>;
}

/** Starts a cluster on free ports, and resolves when it is ready. It ends with this process at the latest. */
export function startCluster(options?: ClusterOptions): Promise<Cluster>;

/** The path of the `trefoil` executable. */
export function executable(): string;
