// The table of nodes, and the picture of the shards: a column for each shard, a row for each node.

/** @import { Cluster, Layout, Member, Status } from "./api.js" */
import { Cursor, byId, dotted, element, fill, picture, table, whole } from "./show.js";

/** @type {Cluster} */
let shown = { members: [], layouts: [], shards: [], behind: [] };
const cursor = new Cursor(drawShards);
cursor.attach(byId("shards"));

/**
 * @param {Cluster} cluster
 * @param {Status} status
 */
export function showCluster(cluster, status) {
  const members = cluster.members.filter((member) => member.standing !== "lost" || member.shards > 0);
  members.sort((a, b) => a.zone.localeCompare(b.zone) || a.no - b.no);
  shown = { ...cluster, members };
  showNodes(members, status);
  const counts = ["ok", "moving", "degraded", "blocked"].map((state) => {
    const count = cluster.shards.filter((index) => cluster.layouts[index].state === state).length;
    return count ? element("span", `mark ${state}`, `${whole(count)} ${state}\u2003`) : "";
  });
  fill(byId("shard-counts"), ...counts);
  drawShards();
}

/**
 * @param {Member[]} members
 * @param {Status} status
 */
function showNodes(members, status) {
  const zones = [...new Set(members.map((member) => member.zone))].filter(Boolean).map((zone) => {
    const there = members.filter((member) => member.zone === zone);
    const warning = status.critical_zones.includes(zone) ? ", and its loss would stop the cluster" : "";
    return `${zone}: ${there.filter((member) => member.alive).length} of ${there.length} up${warning}`;
  });
  fill(byId("zones"), dotted(...zones));
  /** @param {Member} member */
  const lag = (member) => {
    const found = status.lag?.replicas.find((replica) => replica.no === member.no);
    if (!found || !member.alive) return "–";
    if (found.seconds >= 0.1) return `${found.seconds.toFixed(1)} s`;
    return found.syncing ? "syncing" : "none";
  };
  const nodes = table(members, [
    ["Node", "", name],
    ["State", "", standing],
    ["Zone", "", (member) => member.zone || "–"],
    ["Address for clients", "wide", (member) => member.client],
    ["Role", "wide", ({ me, leader, voter }) => dotted(leader ? "leader" : voter && "voter", me && "this node")],
    ["Cores", "number wide", (member) => whole(member.cores)],
    ["Primaries", "number wide", (member) => whole(member.orders)],
    ["Copies", "number wide", (member) => whole(member.shards)],
    ["Round trip", "number wide", ({ round_trip_ms: ms }) => (ms === null ? "–" : `${ms ? whole(ms) : "< 1"} ms`)],
    ["Lag", "number", lag],
  ]);
  fill(byId("nodes"), nodes);
}

/** @param {Member} member */
function name(member) {
  return element(member.me ? "strong" : "span", "", element("span", "note", `#${member.no} `), member.peer);
}

/** @param {Member} member */
function standing({ standing, alive, filling, slow, link_broken }) {
  if (standing === "lost" || standing === "away") return element("span", "mark unreachable", standing);
  if (link_broken) return element("span", "mark unreachable", "link broken");
  if (!alive) return element("span", "mark unreachable", "unreachable");
  if (slow) return element("span", "mark behind", "slow");
  if (standing === "draining") return element("span", "mark leaving", standing);
  return filling ? element("span", "mark filling", "syncing") : element("span", "mark ok", "up");
}

/**
 * The class of a member's copy: the gravest that applies.
 * @param {Layout} layout
 * @param {Member} member
 * @param {boolean} isBehind
 */
function kindOf(layout, { no, alive }, isBehind) {
  if (!alive) return "unreachable";
  if (layout.joining === no || layout.filling.includes(no)) return "filling";
  if (layout.leaving === no) return "leaving";
  if (isBehind) return "behind";
  return layout.primary === no ? "primary" : "copy";
}

function drawShards() {
  const { members, layouts, shards } = shown;
  const box = byId("shards");
  const behind = new Map(shown.behind.map(([shard, no, ms]) => [`${shard} ${no}`, ms]));
  // Gaps between columns that are too thin would blur them.
  const width = box.clientWidth / shards.length >= 4 ? 0.8 : 1;
  /** @type {Map<string, string>} */
  const paths = new Map();
  /** @type {(kind: string, x: number, y: number, height: number) => void} */
  const add = (kind, x, y, height) => {
    paths.set(kind, `${paths.get(kind) ?? ""}M${x} ${y}h${width}v${height}h-${width}z`);
  };
  /** @type {string[]} */
  const chosen = [];
  shards.forEach((index, shard) => {
    const layout = layouts[index];
    add(layout.state, shard, 0.25, 0.3);
    if (shard === cursor.at) chosen.push(`Shard ${shard}: ${layout.state}`);
    members.forEach((member, row) => {
      if (!layout.copies.includes(member.no)) return;
      const ms = behind.get(`${shard} ${member.no}`);
      const kind = kindOf(layout, member, ms !== undefined);
      add(kind, shard, row + 1, 0.8);
      if (shard !== cursor.at) return;
      const role = layout.primary === member.no ? "primary" : "copy";
      const how = { filling: "arriving", behind: `${((ms ?? 0) / 1000).toFixed(1)} s behind` }[String(kind)] ?? kind;
      chosen.push(`${role} on #${member.no}${how === role ? "" : `, ${how}`}`);
    });
  });
  cursor.columns = shards.length;
  if (cursor.at !== null) add("cursor", cursor.at, 0, members.length + 0.9);
  const labels = members.map(({ no, peer }) => element("div", "", `#${no} `, element("span", "wide", peer)));
  fill(byId("shard-rows"), element("div", "", "state"), ...labels);
  fill(box, picture(shards.length, members.length + 1, paths));
  const text = dotted(...chosen) || "Each column is a shard. Point at one, or use the arrow keys.";
  fill(byId("shard"), text);
  cursor.describe(box, text);
}
