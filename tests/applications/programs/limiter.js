// rate-limiter-flexible.
import { RateLimiterRedis } from "rate-limiter-flexible";
import { connect, serve } from "./harness.js";

const limiter = new RateLimiterRedis({ storeClient: connect(), points: 100, duration: 86400 });

await serve({
  async hit(times) {
    const results = await Promise.allSettled(Array.from({ length: times }, () => limiter.consume("user")));
    const failed = results.find(({ reason }) => reason instanceof Error);
    if (failed) throw failed.reason;
    return results.filter(({ status }) => status === "fulfilled").length;
  },
  remaining: async () => (await limiter.get("user")).remainingPoints,
});
