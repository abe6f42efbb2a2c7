// node-redis with its client-side cache, which asks the nodes as Sentinels.
import { createSentinel } from "redis";
import { sentinels, serve } from "./harness.js";

/** @param {Partial<import("redis").RedisSentinelOptions>} options */
const connect = (options) =>
  createSentinel({ name: "mymaster", sentinelRootNodes: sentinels, RESP: 3, ...options })
    .on("error", (error) => console.error(String(error)))
    .connect();

const master = await connect({ clientSideCache: { maxEntries: 100 } });
const replicas = await connect({ replicaPoolSize: 1 });

await serve({
  write: (name) => master.rPush("written", name),
  count: () => replicas.lLen("written"),
  get: (key) => master.get(key),
  set_and_get: (key, value) => master.set(key, value).then(() => master.get(key)),
  hits: () => master.clientSideCache.stats().hitCount,
});
