// A chat room on socket.io with its Redis adapter, and one visitor.
import { once } from "node:events";
import { createServer } from "node:http";
import adapters from "@socket.io/redis-adapter";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { connect, record, serve } from "./harness.js";

let server, visitor;

await serve({
  async join(name, port, adapter) {
    const http = createServer().listen(port, "127.0.0.1");
    await once(http, "listening");
    const subscriber = connect();
    await subscriber.ping();
    server = new Server(http, { adapter: adapters[adapter](connect(), subscriber) });
    server.on("connection", (socket) => {
      socket.join("room");
      socket.on("say", (text) => server.to("room").emit("said", text));
    });
    visitor = io(`ws://127.0.0.1:${port}`, { transports: ["websocket"] }).on("said", (text) => record(name, text));
    await once(visitor, "connect");
    // Its answer follows the confirmations of all subscriptions.
    await subscriber.ping();
  },
  say: (texts) => texts.forEach((text) => visitor.emit("say", text)),
  members: async () => (await server.in("room").fetchSockets()).length,
});
