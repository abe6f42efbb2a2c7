// Starts real nodes and Chromium. GRIDKV_NODE names the program, and CHROMIUM the browser.
// With GRIDKV_ASSETS=1 the browser gets the page's files from the source tree, so a change needs no build.

import { execFile, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { basename, dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

export const NODE = process.env.GRIDKV_NODE ?? "target/release/gridkv-node";
export const BENCH = process.env.GRIDKV_BENCH ?? join(dirname(NODE), "gridkv-bench");
export const run = promisify(execFile);

/** @type {import("node:child_process").ChildProcess[]} */
const children = [];
export const stopAll = () => children.splice(0).forEach((child) => child.kill("SIGKILL"));
process.on("exit", stopAll);
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/**
 * Starts a program that ends with this one.
 * @param {string[]} line
 */
export function background([program, ...args]) {
  const env = { PATH: process.env.PATH };
  const child = spawn(program, args, { env, stdio: ["ignore", "ignore", "pipe"] });
  const started = { child, log: "" };
  child.stderr.on("data", (text) => (started.log += text));
  children.push(child);
  return started;
}

/**
 * Repeats a check until it does not throw.
 * @param {() => unknown} check
 */
export async function eventually(check) {
  for (const deadline = Date.now() + 40_000; ; await sleep(50)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

// Below the ports that the system gives to outgoing connections.
let nextPort = 10_000 + (process.pid % 200) * 50;

/** @returns {Promise<number>} */
async function freePort() {
  const port = nextPort++;
  const server = createServer().listen(port, "127.0.0.1");
  if (!(await once(server, "listening").catch(() => null))) return freePort();
  await once(server.close(), "close");
  return port;
}

/** @typedef {Awaited<ReturnType<typeof startNode>>} TestNode */

/** @param {{ flags?: string[], alone?: boolean, password?: string, httpHost?: string, cores?: string }} options */
export async function startNode({ flags = [], alone = false, password, httpHost = "127.0.0.1", cores = "1" }) {
  const [port, peerPort, httpPort] = [await freePort(), await freePort(), await freePort()];
  const [address, peer, url] = [`127.0.0.1:${port}`, `127.0.0.1:${peerPort}`, `http://127.0.0.1:${httpPort}`];
  const line = [NODE, "--listen", address, "--http", `${httpHost}:${httpPort}`, "--peer-listen", alone ? "none" : peer];
  line.push("--cores", cores, ...flags, ...(password ? ["--requirepass", password] : []));
  if (!flags.includes("--backend")) line.push("--backend", "memory");
  if (!flags.includes("--insecure")) line.push("--insecure");
  const client = ["-p", String(port), ...(password ? ["--no-auth-warning", "-a", password] : [])];
  const started = background(line);
  await eventually(async () => {
    const reply = await fetch(`${url}/readyz`).catch(() => null);
    if (!reply?.ok) throw new Error(`the node is not ready: ${started.log}`);
  });
  return Object.assign(started, {
    address,
    peer,
    url,
    line,
    /** @param {string[]} words */
    ask: async (...words) => (await run("redis-cli", [...client, ...words])).stdout.trim(),
    /** @param {string[]} words */
    repeat: (...words) => background(["redis-cli", ...client, "-r", "-1", "-i", "0.001", ...words]).child,
  });
}

/**
 * Three nodes in three zones, with all copies made.
 * @param {{ flags?: string[], password?: string, cores?: string }} options `cores` is for the first node.
 */
export async function startCluster({ flags = [], password, cores }) {
  const first = await startNode({ password, cores, flags: [...flags, "--zone", "eu-a"] });
  const nodes = [first];
  for (const zone of ["eu-b", "eu-c"]) {
    nodes.push(await startNode({ password, flags: [...flags, "--zone", zone, "--seed", first.peer] }));
  }
  await eventually(async () => {
    const reply = await fetch(`${first.url}/safe-to-restart`);
    if (!reply.ok) throw new Error(await reply.text());
  });
  return nodes;
}

/** The name `other.test` leads to this machine, and no other name leads anywhere. */
export function startBrowser() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  const names = "--host-resolver-rules=MAP other.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
  return chromium.launch({ executablePath, args: ["--no-proxy-server", names] });
}

/**
 * Opens a page. `problems` gathers its errors, and requests to other origins.
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(browser, url, options) {
  const page = await browser.newPage(options);
  /** @type {string[]} */
  const problems = [];
  page.on("console", (message) => ["error", "warning"].includes(message.type()) && problems.push(message.text()));
  page.on("pageerror", (error) => problems.push(String(error)));
  page.on("request", (request) => request.url().startsWith(`${url}/`) || problems.push(request.url()));
  if (process.env.GRIDKV_ASSETS) {
    await page.route(/^http:\/\/127\..*(\/|\.js|\.css|\.svg)$/, async (route) => {
      const { pathname } = new URL(route.request().url());
      const file = new URL(`../../src/clients/http/assets/${basename(pathname) || "index.html"}`, import.meta.url);
      const response = await route.fetch();
      await route.fulfill({ response, body: readFileSync(file) });
    });
  }
  await page.goto(url);
  await page.waitForSelector("#live");
  return Object.assign(page, { problems });
}
