// Polls /v1/status and renders it.

import { badge, byId, detail, html, tableRow, update } from "./dom.js";
import { UNKNOWN, bytes, seconds } from "./format.js";
import { addSample } from "./plots.js";
import { showShards } from "./shards.js";

const INTERVAL_MS = 1000;
/** Longer than a node waits for the other members. */
const TIMEOUT_MS = 4000;
/** Relative, to work behind a proxy. `fetch` refuses a base URL that contains credentials. */
const STATUS_URL = new URL("v1/status", location.origin + location.pathname);

/** @type {Record<string, (member: Member) => import("./dom.js").Content[]>} */
const COLUMNS = {
  Name: ({ name, client_addr }) => [html("b", {}, name), detail(client_addr)],
  Role: ({ role, reachable }) => [badge(reachable ? role : "unreachable")],
  Engine: ({ engine, engine_version }) => [engine ?? UNKNOWN, detail(engine_version ?? "")],
  Version: ({ version }) => [version ?? UNKNOWN],
  "Lag (entries)": ({ lag }) => [lag?.toLocaleString() ?? UNKNOWN],
  Memory: ({ memory_bytes }) => [memory_bytes === null ? UNKNOWN : bytes(memory_bytes)],
  "Disk used": ({ disk }) => [disk ? bytes(disk.used_bytes) : UNKNOWN],
  "Disk free": ({ disk }) => [disk ? bytes(disk.free_bytes) : UNKNOWN, " ", disk?.low ? badge("low") : ""],
  Uptime: ({ uptime_ms }) => [uptime_ms === null ? UNKNOWN : seconds(Math.floor(uptime_ms / 1000))],
};

/** @type {Date | undefined} */
let updated;

/** @param {Member} member */
function memberRow(member) {
  return tableRow(Object.entries(COLUMNS).map(([title, content]) => [title, content(member)]));
}

/** @param {Member} member */
function throttlingNotes({ name, throttling }) {
  if (!throttling?.remedy) return [];
  const percent = Math.max(0.1, throttling.share * 100).toFixed(1);
  const text = ` throttled writes for ${percent}% of the last minute: ${throttling.remedy}.`;
  return [html("p", {}, html("b", {}, name), text)];
}

/** @param {Member} member */
function recoveryNotes({ name, cold_replay }) {
  if (!cold_replay || cold_replay.estimate_ms <= cold_replay.target_ms) return [];
  const seconds = Math.ceil(cold_replay.estimate_ms / 1000);
  const text = ` cannot meet --recovery-target with an empty page cache: a restart would take about ${seconds} s.`;
  return [html("p", {}, html("b", {}, name), text)];
}

/** @param {ClusterStatus["elections"][number]} election */
function electionItem({ time_ms, leader, term }) {
  const text = html("span", {}, html("b", {}, leader), ` became leader in term ${term}`);
  return html("li", {}, html("time", {}, new Date(time_ms).toLocaleString()), text);
}

/**
 * @param {ClusterStatus["health"] | "election" | "unreachable"} state
 * @param {string} text
 */
function showBanner(state, text) {
  byId("banner").className = state;
  update(byId("banner"), text);
  document.title = `kvd: ${state.replace("_", " ")}`;
}

/** @param {ClusterStatus} status */
function showStatus(status) {
  const voters = status.members.filter((member) => member.role !== "learner");
  showBanner(status.electing ? "election" : status.health, status.summary);
  byId("content").hidden = status.health === "no_cluster";
  const shard = status.shards ? ` of ${status.shards.own}` : "";
  update(byId("origin"), `cluster ${status.cluster_id.slice(0, 8)}, seen from ${status.node}${shard}`);
  showShards(status.shards);
  update(byId("leader"), status.leader ?? "none");
  update(byId("voters"), `${voters.filter((voter) => voter.reachable).length} of ${voters.length}`);
  update(byId("term"), status.term.toLocaleString());
  update(byId("commit"), status.commit_index.toLocaleString());
  const counted = status.members.find(({ name }) => name === (status.leader ?? status.node));
  update(byId("keys"), counted?.keys?.toLocaleString() ?? UNKNOWN);
  showCache(counted);
  const backup = Math.max(0, ...status.members.map((member) => member.last_backup_ms ?? 0));
  update(byId("backup"), backup ? `${seconds(Math.max(0, Math.floor((Date.now() - backup) / 1000)))} ago` : "none");
  update(byId("archive"), archiveText(counted));
  update(byId("members"), ...status.members.map(memberRow));
  const notes = [throttlingNotes, recoveryNotes].flatMap((of) => status.members.flatMap(of));
  update(byId("throttling"), ...notes);
  update(byId("elections"), ...status.elections.map(electionItem));
  addSample(status.members);
  updated = new Date();
}

/** @param {Member | undefined} member */
function showCache(member) {
  byId("cache-fact").hidden = !member?.eviction;
  if (!member?.eviction) return;
  const { state, policy, limit_bytes, used_bytes, evicted_keys } = member.eviction;
  const use = `${used_bytes === null ? UNKNOWN : bytes(used_bytes)} of ${bytes(limit_bytes)}`;
  const rule = state === "on" ? policy : `${policy} (${state})`;
  update(byId("cache"), use, detail(`${rule}, ${evicted_keys.toLocaleString()} evicted`));
}

/** @param {Member | undefined} member */
function archiveText(member) {
  if (!member?.archive) return "off";
  const { lag_ms, gaps, error } = member.archive;
  const parts = [`${seconds(Math.floor(lag_ms / 1000))} behind`];
  if (gaps > 0) parts.push(gaps === 1 ? "1 gap" : `${gaps} gaps`);
  if (error) parts.push("failing");
  return parts.join(", ");
}

/** @param {string} reason */
function showFailure(reason) {
  const age = updated ? ` The data below is from ${updated.toLocaleString()}.` : "";
  showBanner("unreachable", `This page's node ${reason}; the cluster may still be up.${age}`);
  addSample([]);
}

async function refresh() {
  const began = performance.now();
  try {
    const response = await fetch(STATUS_URL, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) showStatus(await response.json());
    else showFailure(`answers with HTTP status ${response.status}`);
  } catch (error) {
    console.warn(error);
    showFailure("is unreachable");
  }
  setTimeout(refresh, began + INTERVAL_MS - performance.now());
}

update(byId("columns"), ...Object.keys(COLUMNS).map((title) => html("th", {}, title)));
refresh();
