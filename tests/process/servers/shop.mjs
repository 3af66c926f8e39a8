// `shop.py` for Node.js. Its middleware stops reading a refused request, and does not reset it.
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { createServer } from "node:http2";
import { setTimeout } from "node:timers/promises";
import * as restate from "@restatedev/restate-sdk";

const record = (name) => appendFileSync("steps", `${name}\n`);
const handlers = {
  async pay(ctx, name) {
    await ctx.run("charge", async () => {
      record(name);
      while (!existsSync(name)) await setTimeout(50);
    });
    return name;
  },
  async report(ctx, { name, size }) {
    return ctx.run("render", () => record(name) ?? "x".repeat(size));
  },
  async remind(ctx, name) {
    await ctx.run("note", () => record(name));
    await ctx.sleep({ days: 1 });
  },
};
const refund = async (ctx, { name }) => ctx.run("refund", () => record(name));
const [rolledBack, current] = [handlers, { ...handlers, refund }].map((handlers) =>
  restate.createEndpointHandler({ services: [restate.service({ name: "Shop", handlers })] }),
);

createServer((request, response) => {
  if (request.url.endsWith("/refund") && existsSync("status")) {
    request.once("data", () => {
      request.pause();
      response.writeHead(Number(readFileSync("status")), { "retry-after": "1" }).end("not now");
    });
  } else {
    (existsSync("rolled-back") ? rolledBack : current)(request, response);
  }
}).listen(Number(process.argv[2]), "127.0.0.1");
