// What connects a program with the test that has started it, as harness.py does.
import { appendFileSync } from "node:fs";
import { createInterface } from "node:readline";
import Redis from "ioredis";

export const connect = (options = {}) => new Redis(process.env.REDIS_URL, options);

export const sentinels = process.env.SENTINELS.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));

export const record = (kind, name) => appendFileSync("events", `${kind} ${name}\n`);

export async function serve(functions) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, ...given] = JSON.parse(line);
    try {
      console.log(JSON.stringify({ value: await functions[name](...given) }));
    } catch (error) {
      console.error(error.stack);
      console.log(JSON.stringify({ error: String(error) }));
    }
  }
  process.exit();
}
