// Asks the node for its state once a second, and shows the verdict. A hidden or paused page asks nothing.

/** @import { Overview, Point, State, Verdict } from "./api.js" */
import { showCluster } from "./cluster.js";
import { refreshDetails } from "./details.js";
import { KEPT_SECONDS, showGraphs } from "./graphs.js";
import { age, byId, counted, dotted, element, fill, sentence } from "./show.js";

const EVERY_MS = 1000;
const PATIENCE_MS = 3000;
/** The details are fetched in every so many rounds. */
const DETAILS_EVERY = 2;

/** @type {Record<string, [tone: string, meaning: string]>} */
const STATES = {
  ok: ["ok", "Every shard has all its copies."],
  joining: ["moving", "This node is not a member yet."],
  "too few nodes": ["primary", "No node is down, but there are fewer nodes than each shard should have copies."],
  full: ["degraded", "Some node has no room for new data."],
  degraded: ["degraded", "All shards serve, but a copy is missing or behind, or a node has a fault."],
  blocked: ["blocked", "Some shards lack a quorum of working copies, and refuse requests."],
  isolated: ["blocked", "This node reaches no majority of the voters."],
  "wrong clock": ["blocked", "This node's clock is too far from those of the others."],
  "no answer": ["blocked", "This node does not answer. The page shows what it said last, and keeps asking."],
};

/** @type {Point[]} */
let points = [];
let run = "";
let isPaused = false;

/**
 * @param {Verdict} verdict
 * @param {string} [instead] Replaces the usual meaning of the state.
 */
function showVerdict({ state, to_do, possible_loss, too_few_shards }, instead) {
  const [tone, meaning] = STATES[state] ?? ["degraded", ""];
  const title = state === "ok" ? "OK" : state[0].toUpperCase() + state.slice(1);
  document.title = dotted(title, `GridKV ${location.host}`);
  byId("verdict").className = `card ${tone}`;
  fill(byId("state"), title);
  fill(byId("meaning"), instead ?? meaning, state === "ok" && !to_do ? " Nothing to do." : "");
  fill(byId("next"), ...(to_do ? [element("strong", "", "Next step: "), ...sentence(to_do)] : []));
  fill(byId("loss"), possible_loss ?? "");
  fill(byId("sizing"), ...(too_few_shards ? sentence(too_few_shards) : []));
}

/** @param {Overview} overview */
function showOverview({ cluster, status, listen, version, cores, remote_backup, export_lag_ms }) {
  const up = `up ${age(points.at(-1)?.at ?? 0)}`;
  const address = cluster?.members.find((member) => member.me)?.client ?? listen;
  fill(byId("node"), dotted(listen && address, `version ${version}`, counted(cores, "core"), up));
  showVerdict(status, !cluster && status.state === "ok" ? "This standalone node serves." : undefined);
  byId("live").hidden = false;
  byId("cluster").hidden = !cluster;
  const facts = [];
  if (cluster) {
    facts.push(
      ["Nodes up", `${status.members.alive} of ${status.members.present}`],
      ["Can lose", counted(status.failures_tolerated, "node")],
      ["Copies", String(status.replicas)],
      ["Replication", status.replication],
      ...(status.sequence ? [["Sequencer", status.sequence.peer ?? "none"]] : []),
    );
  }
  if (remote_backup) {
    const made = remote_backup.age_seconds === null ? "none" : `${age(remote_backup.age_seconds)} ago`;
    facts.push(["Last backup", remote_backup.overdue ? `${made}, overdue` : made]);
  }
  if (export_lag_ms !== null) facts.push(["Export lag", age(Math.round(export_lag_ms / 1000))]);
  const shown = facts.map(([name, value]) => element("div", "", element("dt", "", name), element("dd", "", value)));
  fill(byId("facts"), ...shown);
  if (cluster) showCluster(cluster, status);
}

/** @returns {Promise<State>} */
async function fetchState() {
  const reply = await fetch(`ui/state?after=${points.at(-1)?.at ?? 0}`, { signal: AbortSignal.timeout(PATIENCE_MS) });
  if (!reply.ok) throw new Error(reply.statusText);
  /** @type {State} */
  const state = await reply.json();
  const hasRestarted = points.length > 0 && state.overview.run !== run;
  run = state.overview.run;
  if (!hasRestarted) return state;
  points = [];
  return fetchState();
}

/** @param {number} round */
async function refresh(round) {
  const state = await fetchState().catch(() => null);
  if (isPaused) return;
  document.body.classList.toggle("stale", !state);
  if (!state) return showVerdict({ state: "no answer", to_do: "check this node, or open the page of another one" });
  const newest = state.points.at(-1)?.at ?? 0;
  points = [...points, ...state.points].filter((point) => point.at + KEPT_SECONDS > newest);
  showOverview(state.overview);
  showGraphs(points);
  // If the node is gone, the next round says so.
  if (round % DETAILS_EVERY === 0) await refreshDetails(state.is_open).catch(console.warn);
}

byId("pause").onclick = () => {
  isPaused = !isPaused;
  fill(byId("pause"), isPaused ? "Resume" : "Pause");
};

// A tab that asks nothing must not go on saying "OK".
document.onvisibilitychange = () => (document.title = `GridKV ${location.host}`);

for (let round = 0; ; ) {
  const next = new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  if (!isPaused && !document.hidden) await refresh(round++).catch(reportError);
  await next;
}
