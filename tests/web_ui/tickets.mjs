// A service of the TypeScript SDK, at a server that speaks only HTTP/1.1.

import { createServer } from "node:http";
import * as restate from "@restatedev/restate-sdk";

/** A seat is two bytes: its row and its place. */
const seat = {
  contentType: "application/x-seat",
  serialize: ({ row, place }) => Uint8Array.of(row, place),
  deserialize: ([row, place]) => ({ row, place }),
  preview: { toJsonString: JSON.stringify, fromJsonString: JSON.parse },
};

const handlers = {
  next: restate.handlers.handler({ input: seat, output: seat }, async (ctx, { row, place }) => ({
    row,
    place: place + 1,
  })),
  book: async (ctx, guest) => ({
    ...guest,
    seat: await ctx.serviceClient({ name: "Tickets" }).print(guest.name),
  }),
  print: async (ctx, name) => ctx.run("print", () => `Platz für ${name}`),
  ping: async () => {},
};

const services = [restate.service({ name: "Tickets", handlers })];
createServer(restate.createEndpointHandler({ services })).listen(process.argv[2], "127.0.0.1");
