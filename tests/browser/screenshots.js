// Takes pictures of the web page of a cluster under load: node tests/browser/screenshots.js FOLDER [SECONDS] [RATE]
// `web-page.png` is the one in docs/.

import { setTimeout as sleep } from "node:timers/promises";
import { BENCH, background, open, run, startBrowser, startCluster, startNode, stopAll } from "./support.js";

const [folder = "target/screenshots", seconds = "60", rate = "10k"] = process.argv.slice(2);
const nodes = await startCluster({ flags: ["--maxmemory", "1gb"] });
const browser = await startBrowser();
const page = await open(browser, nodes[0].url, { viewport: { width: 1320, height: 900 }, deviceScaleFactor: 1.5 });
const load = ["resp", "-a", nodes[0].address, "--no-load", "-d", "zipf", "--keys", "20k", "-m", "get=4,set=1"];
background([BENCH, ...load, "-c", "24", "-r", rate, "-s", "600"]);
await sleep(Number(seconds) * 400);
await run(BENCH, [...load, "-c", "12", "-r", rate, "--seed", "2", "-s", `${Number(seconds) * 300}ms`]);
await sleep(Number(seconds) * 300);

/** @param {string} name */
const take = (name) => page.screenshot({ path: `${folder}/${name}.png`, fullPage: true });

await page.waitForSelector("#details");
const height = await page.$eval("#graphs", (graphs) => graphs.getBoundingClientRect().bottom + 16);
await page.screenshot({ path: `${folder}/web-page.png`, fullPage: true, clip: { x: 0, y: 0, width: 1320, height } });
for (const width of [390, 1320]) {
  await page.setViewportSize({ width, height: 900 });
  for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
    await page.emulateMedia({ colorScheme });
    await take(`${width}-${colorScheme}`);
  }
}

/** @type {(name: string, selector: string) => Promise<void>} Holds the page as soon as it shows something. */
const catchSight = async (name, selector) => {
  await page.waitForSelector(selector, { timeout: 15_000 }).catch(() => console.warn(`"${name}" was too brief to see`));
  await page.dispatchEvent("#pause", "click");
  nodes[1].child.kill("SIGCONT");
  await take(name);
  await page.dispatchEvent("#pause", "click");
};
await page.goto(nodes[0].url.replace("127.0.0.1", "other.test"));
const joined = startNode({ flags: ["--seed", nodes[0].peer, "--zone", "eu-c"] });
await Promise.all([joined, catchSight("moving", "#shards .moving")]);
await page.emulateMedia({ colorScheme: "light" });
background([BENCH, ...load, "-c", "50", "-P", "8", "-r", rate, "-s", "10"]);
await sleep(1000);
nodes[1].child.kill("SIGSTOP");
await catchSight("behind", "#shards .behind");
nodes[2].child.kill("SIGKILL");
await catchSight("degraded", "#shards .unreachable");
await browser.close();
stopAll();
