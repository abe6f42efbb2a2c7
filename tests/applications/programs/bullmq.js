// BullMQ: a producer, or with the arguments `worker [CONCURRENCY]` a worker.
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { connect, record, serve } from "./harness.js";

const connection = connect({ maxRetriesPerRequest: null });

const report = (error) => console.error(error.message);

const jobs = {
  async perform({ id, attemptsMade }) {
    if (id === "flaky" && attemptsMade === 0) {
      record("failed", id);
      throw new Error("the first try fails on purpose");
    }
    await sleep(20);
    record("done", id);
  },
  empty: () => record("done", "empty"),
  square: ({ data }) => data.number ** 2,
  total: async (job) => Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value),
};

if (process.argv[2] === "worker") {
  const concurrency = Number(process.argv[3] ?? 2);
  new Worker("jobs", async (job) => jobs[job.name](job), { connection, concurrency }).on("error", report);
} else {
  const queue = new Queue("jobs", { connection });
  const add = (options) => async (jobId) => (await queue.add("perform", {}, { jobId, ...options })).id;
  await serve({
    enqueue: add({}),
    enqueue_delayed: add({ delay: 200, priority: 3 }),
    enqueue_flaky: add({ attempts: 2, backoff: 100 }),
    async enqueue_empty(count) {
      const job = { name: "empty", data: {}, opts: { removeOnComplete: true } };
      for (let left = count; left > 0; left -= 100) await queue.addBulk(Array(Math.min(left, 100)).fill(job));
    },
    async sum_of_squares(numbers) {
      const events = new QueueEvents("jobs", { connection, lastEventId: "0" });
      const children = numbers.map((number) => ({ name: "square", queueName: "jobs", data: { number } }));
      const { job } = await new FlowProducer({ connection }).add({ name: "total", queueName: "jobs", children });
      return job.waitUntilFinished(events);
    },
    workers: () => queue.getWorkersCount(),
  });
}
