// redlock, with one lock on several resources.
import Redlock from "redlock";
import { connect, serve } from "./harness.js";

const redlock = new Redlock([connect()], { retryCount: 0 });
let lock;
// The library reports an error reply as a lock that is taken.
let failure;
redlock.on("clientError", (error) => (failure = error));

await serve({
  async acquire(seconds) {
    lock = await redlock.lock(["lock:a", "lock:b", "lock:c", "lock:d"], seconds * 1000).catch(() => null);
    if (failure) throw failure;
    return lock !== null;
  },
  async extend(seconds) {
    lock = await lock.extend(seconds * 1000);
  },
  release: () => lock.unlock(),
});
