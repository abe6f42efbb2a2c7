// ioredis, or the fork that the argument names, which asks the nodes as Sentinels.
import { sentinels, serve } from "./harness.js";

const { default: Redis } = await import(process.argv[2] ?? "ioredis");
const master = new Redis({ sentinels, name: "mymaster", failoverDetector: process.argv[3] === "listening" });
const replica = new Redis({ sentinels, name: "mymaster", role: "slave", lazyConnect: true });

await serve({ write: (name) => master.rpush("written", name), count: () => replica.llen("written") });
