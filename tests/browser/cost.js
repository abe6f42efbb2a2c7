// Measures what 20 open pages cost a busy node of a cluster of three: node tests/browser/cost.js [ROUNDS]
//
// It makes the requests of pages without a browser, which would take the node's CPU. The first figure is the CPU time
// that pages add at rest, waking the node included. The second compares rounds under load with and without pages.

import { readFileSync, readdirSync } from "node:fs";
import { Agent, get } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { BENCH, run, startCluster, stopAll } from "./support.js";

const PAGES = 20;
const SECONDS = 2;
const ROUNDS = Number(process.argv[2] ?? 8);

const [node] = await startCluster({});
const pages = Array.from({ length: PAGES }, () => ({ agent: new Agent({ keepAlive: true }), after: 0 }));

/** @type {(agent: Agent, path: string) => Promise<string>} */
const ask = (agent, path) =>
  new Promise((resolve, reject) => {
    get(node.url + path, { agent }, (reply) => {
      if (reply.statusCode === 200) resolve(text(reply));
      else reject(new Error(`${path} answers ${reply.statusCode}`));
    }).on("error", reject);
  });

/** What all pages ask in a round, evenly spread. */
function browse() {
  const requests = Array.from({ length: PAGES * SECONDS }, async (_, nth) => {
    const page = pages[nth % PAGES];
    await sleep((1000 * nth) / PAGES);
    page.after = JSON.parse(await ask(page.agent, `/ui/state?after=${page.after}`)).points.at(-1)?.at ?? page.after;
    if ((nth + Math.floor(nth / PAGES)) % 2) await ask(page.agent, "/ui/details");
  });
  return Promise.all(requests);
}

function cpuSeconds() {
  const tasks = `/proc/${node.child.pid}/task`;
  const threads = readdirSync(tasks).map((id) => parseInt(readFileSync(`${tasks}/${id}/schedstat`, "utf8")));
  return threads.reduce((sum, ns) => sum + ns) / 1e9;
}

/**
 * @param {string} title
 * @param {() => Promise<number>} work Returns the amount by which the CPU time is divided.
 * @param {(without: number, beside: number) => number} difference
 */
async function compare(title, work, difference) {
  const found = [];
  for (let round = 0; round < ROUNDS; round++) {
    const cost = [0, 0];
    for (const hasPages of round % 2 ? [0, 1] : [1, 0]) {
      const before = cpuSeconds();
      const [amount] = await Promise.all([work(), hasPages && browse()]);
      cost[hasPages] = (cpuSeconds() - before) / amount;
    }
    found.push(100 * difference(cost[0], cost[1]));
  }
  const sorted = found.sort((a, b) => a - b).map((percent) => percent.toFixed(2));
  console.log(`${title}: median ${sorted[ROUNDS >> 1]} %, from ${sorted[0]} to ${sorted.at(-1)}`);
}

const commands = async () => Number(/total_commands_processed:(\d+)/.exec(await node.ask("INFO", "stats"))?.[1]);

/** @param {string} keys Whether to write the keys first. */
async function load(keys = "--no-load") {
  const before = await commands();
  const work = ["-P", "16", "-d", "zipf", "--keys", "10k"];
  await run(BENCH, ["resp", "-a", node.address, ...work, "-s", `${SECONDS}`, "--warmup", "0", keys]);
  return (await commands()) - before;
}

await Promise.all([load("--load"), browse()]);
await compare(`${PAGES} pages at rest, of one core`, () => sleep(1000 * SECONDS, SECONDS), (a, b) => b - a);
await compare(`${PAGES} pages under load, more CPU time per command`, load, (a, b) => b / a - 1);
stopAll();
