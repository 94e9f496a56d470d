// The parts of /v1/status that the page uses. kvd/src/metrics/status.rs and shards.rs define them.

interface ClusterStatus {
  cluster_id: string;
  node: string;
  health: "healthy" | "degraded" | "no_quorum" | "no_cluster";
  electing: boolean;
  summary: string;
  leader: string | null;
  term: number;
  commit_index: number;
  members: Member[];
  elections: { term: number; leader: string; time_ms: number }[];
  shards?: ShardsStatus;
}

interface Member {
  id: string;
  name: string;
  role: "leader" | "follower" | "learner";
  reachable: boolean;
  client_addr: string;
  lag: number | null;
  version: string | null;
  engine: string | null;
  engine_version: string | null;
  uptime_ms: number | null;
  keys: number | null;
  memory_bytes: number | null;
  last_backup_ms: number | null;
  archive: { lag_ms: number; gaps: number; error: string | null } | null;
  disk: { used_bytes: number; free_bytes: number; low: boolean } | null;
  cold_replay: { estimate_ms: number; target_ms: number } | null;
  eviction: {
    state: "on" | "starting" | "paused" | "held";
    policy: string;
    limit_bytes: number;
    used_bytes: number | null;
    evicted_keys: number;
  } | null;
  throttling: { share: number; remedy: string | null } | null;
  commands: Record<"read" | "write" | "other", number[]> | null;
}

/** The first and the last slot of a range. */
type Slots = [number, number];

interface ShardsStatus {
  own: string;
  fenced: string | null;
  shards: Shard[];
}

interface Shard {
  name: string;
  slots: Slots[];
  lost_slots: Slots[];
  reachable: boolean;
  fenced?: string | null;
  leader: string | null;
  keys: number | null;
  moving: { from: string; to: string; slots: Slots; phase: string } | null;
  members: { name: string; client_addr: string | null; tls_addr: string | null; down: boolean }[];
}
