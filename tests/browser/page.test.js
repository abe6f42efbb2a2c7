// The web page in Chromium, against real nodes. The tests share one cluster and one page, and run in order.

import assert from "node:assert/strict";
import { availableParallelism } from "node:os";
import { after, before, describe, it } from "node:test";
import { background, eventually, open, startBrowser, startCluster, startNode, stopAll } from "./support.js";

/** @import { Browser, Page } from "playwright-core" */
/** @import { TestNode } from "./support.js" */

const PASSWORD = "pä:ss word";
const SCRIPT = "<script>alert(1)</script>";
const SHARDS = 32;

/** @type {(page: Page, selector: string) => Promise<string>} */
const text = async (page, selector) => (await page.textContent(selector)) ?? "";

/** @type {(page: Page, selector: string, part: string) => Promise<unknown>} */
const shows = (page, selector, part) =>
  eventually(async () => {
    const found = await text(page, selector);
    assert.ok(found.includes(part) && (await page.isVisible(selector)), `${selector} has "${found}", not "${part}"`);
  });

/** @type {(page: Page, kind: string) => Promise<number>} How many cells of the shards' picture are of that kind. */
const cells = (page, kind) =>
  page.$$eval(`#shards .${kind}`, ([path]) => path?.getAttribute("d")?.match(/M/g)?.length ?? 0);

/** @type {(page: Page, name: string, password: string) => Promise<void>} */
const logIn = async (page, name, password) => {
  await page.getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
};

/** @type {(node: TestNode) => Promise<(name: string) => number>} Gives the sum of a metric over its labels. */
const metricsOf = async (node) => {
  const page = await (await fetch(`${node.url}/metrics`)).text();
  return (name) => {
    const samples = [...page.matchAll(new RegExp(`^gridkv_${name}(?:{.*})? (.+)$`, "gm"))];
    assert.ok(samples.length, `there is no metric ${name}`);
    return samples.reduce((sum, sample) => sum + Number(sample[1]), 0);
  };
};

/** @type {(node: TestNode, token?: string) => Promise<number>} */
const statusOfDetails = async (node, token) =>
  (await fetch(`${node.url}/ui/details`, { headers: token ? { authorization: `Bearer ${token}` } : {} })).status;

describe("the web page", () => {
  /** @type {Browser} */
  let browser;
  /** @type {TestNode[]} */
  let nodes;
  /** @type {Awaited<ReturnType<typeof open>>} */
  let page;

  /** Chromium reports each reply with the status 401. */
  const takeRefusal = () => assert.match(page.problems.pop() ?? "", /status of 401/);

  before(async () => {
    const cores = String(Math.min(2, availableParallelism()));
    const cluster = startCluster({ password: PASSWORD, cores, flags: ["--shards", String(SHARDS)] });
    [browser, nodes] = await Promise.all([startBrowser(), cluster]);
    page = await open(browser, nodes[0].url);
  });

  after(async () => {
    stopAll();
    await browser?.close();
  });

  it("shows the verdict, the zones and every copy, on every node", async () => {
    await shows(page, "#state", "OK");
    await shows(page, "#zones", "eu-a: 1 of 1 up · eu-b: 1 of 1 up · eu-c: 1 of 1 up");
    await eventually(async () => {
      assert.deepEqual([await cells(page, "primary"), await cells(page, "copy")], [SHARDS, 2 * SHARDS]);
    });
    for (const node of nodes.slice(1)) {
      const other = await open(browser, node.url);
      await shows(other, "#nodes strong", node.peer);
      await other.close();
    }
  });

  it("has the numbers of the metrics", async () => {
    await shows(page, "#memory p", "0 keys");
    for (let key = 0; key < 7; key++) await nodes[0].ask("SET", `key:${key}`, "v".repeat(50_000));
    await nodes[0].ask("-r", "3", "INCR", "key:0");
    await eventually(async () => {
      const metric = await metricsOf(nodes[0]);
      assert.deepEqual([metric("keys"), metric("errors_total")], [7, 3]);
      assert.match(await text(page, "#memory p"), /^7 keys/);
      assert.equal(await text(page, "#errors p"), "3 errors in all");
      assert.equal(await text(page, "#throughput p"), `${metric("commands_total")} commands in all`);
      assert.equal(await text(page, "#connections .value"), String(metric("connections")));
      assert.equal(await text(page, "#facts dd"), `${metric("cluster_members_alive")} of ${metric("cluster_members")}`);
      assert.equal(await text(page, "#nodes td:nth-child(7)"), String(metric("cluster_log_primaries")));
      const [number, unit] = (await text(page, "#memory .value")).split(" ");
      const memory = Number(number) * 1024 ** ["B", "KiB", "MiB"].indexOf(unit);
      assert.ok(Math.abs(memory / metric("memory_bytes") - 1) < 0.006, `${number} ${unit}`);
    });
  });

  it("works by keyboard, and has the past when it opens", async () => {
    await page.reload();
    await shows(page, "#memory p", "7 keys");
    for (const key of ["Tab", "Tab", "Tab", "Home", "ArrowRight"]) await page.keyboard.press(key);
    await eventually(async () => {
      const shard = JSON.parse(await nodes[0].ask("CLUSTER", "GRIDKV", "SHARDS"))[1];
      assert.match(await text(page, "#shard"), new RegExp(`^Shard 1: ok.* primary on #${shard.orderer}`));
    });
    for (const key of ["Tab", "Home"]) await page.keyboard.press(key);
    await shows(page, "#span", "s ago");
    await shows(page, "#memory p", "0 keys");
    await page.keyboard.press("Escape");
  });

  it("refuses a wrong password as AUTH does", async () => {
    assert.deepEqual([await statusOfDetails(nodes[0]), await statusOfDetails(nodes[0], "guess")], [401, 401]);
    await logIn(page, "", "wrong");
    await shows(page, "#refusal", "Wrong name or password");
    takeRefusal();
    assert.match(await nodes[0].ask("ACL", "LOG"), /reason\nauth\n.*object\nHTTP\nusername\ndefault/s);
    await eventually(() => assert.match(nodes[0].log, /refused a login/));
    const begun = performance.now();
    await fetch(`${nodes[0].url}/ui/login`, { method: "POST", headers: { authorization: "Login YQ==:YQ==" } });
    assert.ok(performance.now() - begun >= 100);
  });

  it("shows users' text as text, and only with the rights of a login", async (t) => {
    await nodes[0].ask("CONFIG", "SET", "slowlog-log-slower-than", "0");
    await nodes[0].ask("ACL", "SETUSER", "shop", "on", ">pw", "~shop:*", "+cluster|gridkv", "+slowlog|get");
    const load = [nodes[0].repeat("MGET", ...Array(3).fill([SCRIPT, "shop:cart"]).flat())];
    load.push(nodes[0].repeat("CLIENT", "SETNAME", "<img/src=x>"));
    t.after(() => load.forEach((client) => client.kill()));
    await logIn(page, "", PASSWORD);
    await shows(page, "#hot-keys", SCRIPT);
    await shows(page, "#slow", SCRIPT);
    await shows(page, "#clients", "<img/src=x>");
    assert.equal(await page.locator("main script, main img").count(), 0);
    assert.doesNotMatch(await (await fetch(`${nodes[0].url}/ui/state`)).text(), /alert|shop|img/);
    await eventually(async () => {
      assert.match(await text(page, "#throughput .value"), /^[1-9]/);
      assert.match(await text(page, "#latency .value"), /^[\d.]+ [µm]s$/);
      assert.equal(await text(page, "#hit-rate .value"), "0 %");
    });

    await page.setViewportSize({ width: 360, height: 740 });
    await page.reload();
    await shows(page, "#user", "as user default");
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, "it fits a phone");

    const token = await page.evaluate(() => Object.values(sessionStorage)[0]);
    assert.deepEqual([await statusOfDetails(nodes[0], token), await statusOfDetails(nodes[1], token)], [200, 401]);
    await page.click("#logout");
    assert.doesNotMatch(await text(page, "body"), /alert/);
    await eventually(async () => assert.equal(await statusOfDetails(nodes[0], token), 401));

    await logIn(page, "shop", "pw");
    await shows(page, "#hot-keys", "shop:cart");
    await shows(page, "#slow", "MGET …");
    await shows(page, "#clients", "lacks the right +client|list");
    assert.doesNotMatch(await text(page, "body"), /alert/);
    await nodes[0].ask("ACL", "SETUSER", "shop", "-@all");
    await shows(page, "#slow", "lacks the right");
    await shows(page, "#hot-keys", "lacks the right");
    await nodes[0].ask("ACL", "DELUSER", "shop");
    await shows(page, "#refusal", "Your login has ended");
    takeRefusal();
  });

  it("shows a kill, and the next step of admin status", async (t) => {
    const begun = performance.now();
    nodes[2].child.kill("SIGKILL");
    await shows(page, "#state", "Degraded");
    const took = Math.round(performance.now() - begun);
    t.diagnostic(`shown after ${took} ms`);
    // The page's own delays add up to 1.5 s; the rest is for a busy machine.
    assert.ok(took < 3000);
    await shows(page, "#nodes tr:nth-child(3)", "unreachable");
    assert.deepEqual([await cells(page, "unreachable"), await cells(page, "degraded")], [SHARDS, SHARDS]);
    await shows(page, "#shard-counts", `${(await metricsOf(nodes[0]))("cluster_shards_degraded")} degraded`);
    const status = JSON.parse(await nodes[0].ask("CLUSTER", "GRIDKV", "STATUS"));
    await shows(page, "#next", status.to_do.replaceAll("`", ""));
  });

  it("has had no error, and its policy lets no string become markup", async () => {
    assert.deepEqual(page.problems, []);
    await assert.rejects(() => page.evaluate(() => (document.body.innerHTML = "<b>")), /TrustedHTML/);
  });

  it("needs no login only on loopback, and never admits a user without a password", async () => {
    const [local, exposed] = [await startNode({ alone: true }), await startNode({ alone: true, httpHost: "0.0.0.0" })];
    assert.deepEqual([await statusOfDetails(local), await statusOfDetails(exposed)], [200, 401]);
    await page.goto(local.url.replace("127.0.0.1", "other.test"));
    assert.equal(await page.evaluate(async () => (await fetch("ui/details")).status), 401);
    await logIn(page, "default", "any");
    await shows(page, "#refusal", "has no password");
    await shows(page, "#plain", "Without https");
  });

  it("says when its own node is gone, and goes on after a restart", async () => {
    const node = await startNode({ alone: true });
    await node.ask("SET", "a", "b");
    const own = await open(browser, node.url);
    await shows(own, "#meaning", "standalone");
    await shows(own, "#user", "as user default");
    await shows(own, "#memory p", "1 key");
    assert.deepEqual(own.problems, []);
    node.child.kill("SIGKILL");
    await shows(own, "#state", "No answer");
    background(node.line);
    await shows(own, "#state", "OK");
    await shows(own, "#memory p", "0 keys");
  });
});
