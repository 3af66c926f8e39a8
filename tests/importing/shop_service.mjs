// `node shop_service.mjs PORT LEDGER`: the handlers of shop_service.py, with the TypeScript SDK.
import { appendFileSync, existsSync } from "node:fs";
import { dirname, join } from "node:path";
import * as restate from "@restatedev/restate-sdk";

const [port, ledger] = process.argv.slice(2);
const step = (ctx, text) => ctx.run("step", () => appendFileSync(ledger, `${text}\n`));

async function charge(ctx, name) {
  await step(ctx, `${name} charged`);
  return name;
}

async function add(ctx, text) {
  await step(ctx, `${ctx.key} adds ${text.slice(0, 9)}`);
  const texts = [...((await ctx.get("texts")) ?? []), text];
  ctx.set("texts", texts);
  return texts.length;
}

async function lock(ctx) {
  const { id, promise } = ctx.awakeable();
  await step(ctx, `${ctx.key} awaits ${id}`);
  return promise;
}

async function run(ctx, plan) {
  const drawn = ctx.rand.uuidv4();
  await step(ctx, `${ctx.key} begins ${drawn}`);
  let result = plan.result ?? "done";
  if (plan.sleep_ms) await ctx.sleep(plan.sleep_ms);
  if (plan.promise) result = await ctx.promise("answer");
  if (plan.call) result = await ctx.objectClient(account, plan.call).lock();
  if (plan.attach) result = await ctx.attach(restate.InvocationIdParser.fromString(plan.attach));
  if (plan.fail) {
    throw new restate.TerminalError(plan.fail, { errorCode: 422, metadata: { reason: "stock" } });
  }
  if (plan.retry && !existsSync(join(dirname(ledger), "repaired"))) throw new Error("not repaired");
  await ctx.serviceClient(bank).charge(ctx.key);
  await step(ctx, `${ctx.key} ends ${drawn}`);
  return result;
}

async function answer(ctx, text) {
  await (text === "no" ? ctx.promise("answer").reject("declined") : ctx.promise("answer").resolve(text));
}

const texts = restate.handlers.object.shared(async (ctx) => (await ctx.get("texts")) ?? []);
const bank = restate.service({ name: "Bank", handlers: { charge } });
const account = restate.object({ name: "Account", handlers: { add, texts, lock } });
const order = restate.workflow({ name: "Order", handlers: { run, answer } });
restate.serve({ services: [bank, account, order], port: Number(port) });
