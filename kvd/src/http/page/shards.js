// Renders the table of all shards.

import { badge, byId, detail, html, tableRow, update } from "./dom.js";
import { UNKNOWN } from "./format.js";

const SLOTS = 16384;
const RANGES_SHOWN_MAX = 4;

const count = (/** @type {Slots[]} */ ranges) => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);

/** @param {Slots[]} ranges */
function rangesText(ranges) {
  const shown = ranges.slice(0, RANGES_SHOWN_MAX).map(([first, last]) => (first === last ? first : `${first}–${last}`));
  return shown.join(", ") + (ranges.length > shown.length ? ` and ${ranges.length - shown.length} more` : "");
}

/**
 * @param {Shard} shard
 * @param {ShardsStatus} status
 */
function state({ name, reachable, leader, fenced: reason }, { own, fenced }) {
  if (fenced && name === own) return "fenced";
  // A fenced cluster does not ask the others.
  if (!reachable) return fenced ? "unknown" : "down";
  if (reason) return "fenced";
  return leader === null ? "leaderless" : "up";
}

/** @param {Shard} shard */
function moveContent({ name, reachable, moving }) {
  if (!moving || !reachable) return [UNKNOWN];
  const peer = moving.from === name ? `to ${moving.to}` : `from ${moving.from}`;
  return [peer, detail(`${rangesText([moving.slots])}, ${moving.phase}`)];
}

/** @type {Record<string, (shard: Shard, status: ShardsStatus) => import("./dom.js").Content[]>} */
const COLUMNS = {
  Shard: ({ name }, { own }) => [html("b", {}, name), detail(name === own ? "this shard" : "")],
  State: (shard, status) => [badge(state(shard, status))],
  Slots: ({ slots, lost_slots }) => [
    count(slots).toLocaleString(),
    detail(rangesText(slots)),
    ...(lost_slots.length > 0 ? [badge("lost"), detail(rangesText(lost_slots))] : []),
  ],
  Share: ({ slots }) => [`${((100 * count(slots)) / SLOTS).toFixed(1)}%`],
  Keys: ({ keys }) => [keys?.toLocaleString() ?? UNKNOWN],
  Leader: ({ reachable, leader, members }) => {
    const member = members.find(({ name }) => reachable && name === leader);
    return [member?.name ?? UNKNOWN, detail(member?.client_addr ?? member?.tls_addr ?? "")];
  },
  "Members up": ({ members }) => [`${members.filter(({ down }) => !down).length} of ${members.length}`],
  Moving: moveContent,
};

/** @param {ShardsStatus | undefined} status */
export function showShards(status) {
  byId("shards-section").hidden = !status;
  if (!status) return;
  const cells = Object.entries(COLUMNS);
  const row = (/** @type {Shard} */ shard) => tableRow(cells.map(([title, cell]) => [title, cell(shard, status)]));
  update(byId("shard-columns"), ...cells.map(([title]) => html("th", {}, title)));
  update(byId("shards"), ...status.shards.map(row));
}
