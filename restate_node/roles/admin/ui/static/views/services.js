// The registered services, their deployments, and the workers that dial in.

import { to, toService } from "../address.js";
import { request } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, number, sum } from "../format.js";
import { addressOf, may, session } from "../session.js";
import { readCounts } from "../status.js";
import {
  badge,
  button,
  card,
  empty,
  heading,
  input,
  link,
  moment,
  notice,
  table,
  tag,
  toast,
} from "../widgets.js";
import { firstSteps } from "./first_steps.js";

const ROWS_MAX = 100;

export const kindOf = ({ ty }) => (ty === "VirtualObject" ? "Virtual object" : ty);
export const hasWorkers = ({ uri }) => /^(connect|embedded):/.test(uri);
const servedBy = ({ id }) => session.services.filter((service) => service.deployment_id === id);

/** What needs each deployment, by its id, as `restatectl deployments list` shows it. */
async function readUses() {
  const { deployments } = await request("GET", "deployments/uses");
  return new Map(deployments.map((use) => [use.id, use]));
}

export function servicesView() {
  const form = { text: "" };
  let [counts, uses, workers] = [[], new Map(), null];

  async function load() {
    workers = session.deployments.some(hasWorkers) ? await request("GET", "workers") : null;
    uses = await readUses();
    ({ counts } = await readCounts({}));
  }

  function listed(title, rows, columns, textOf) {
    const found = rows.filter((row) => textOf(row).toLowerCase().includes(form.text.toLowerCase()));
    const shown = found.slice(0, ROWS_MAX);
    return card(
      title,
      shown.length < rows.length && `${shown.length} of ${rows.length}`,
      table(shown, columns, textOf),
    );
  }

  function workersCard() {
    const textOf = (one) => [one.endpoint, one.name, one.node, one.connected_at_ms].join(" ");
    return [
      workers.workers.length
        ? listed("Workers", workers.workers, WORKER_COLUMNS, textOf)
        : card("Workers", null, empty("No worker is connected", "Calls wait until one starts.")),
      Object.entries(workers.missing).map(([node, reason]) =>
        notice("warn", `The workers of ${node} are missing: ${reason}`),
      ),
    ];
  }

  function render() {
    const { services, deployments } = session;
    const withUse = (one) => ({
      ...one,
      use: uses.get(one.id),
      workers: workers?.versions.find(({ deployment }) => deployment === one.id)?.workers,
    });
    return [
      heading(
        "Services",
        `${count(services.length, "service")} in ${count(deployments.length, "deployment")}`,
        may("admin") && h("a.button.primary", { href: to("register") }, "Register a deployment"),
      ),
      ["backing-off", "paused"].map((status) => stuckNotice(status, counts)),
      services.length + deployments.length > 20 && input("Name or address contains", form, "text"),
      deployments.length
        ? [
            listed("Services", services, SERVICE_COLUMNS, ({ name }) => name),
            listed(
              "Deployments",
              deployments.map(withUse).toReversed(),
              DEPLOYMENT_COLUMNS,
              (one) => [one.id, addressOf(one), ...one.services.map(({ name }) => name)].join(" "),
            ),
            workers && workersCard(),
          ]
        : firstSteps(),
    ];
  }

  return { title: "Services", load, render };
}

/** Users come here after they register a fix. Stuck invocations may need one more step. */
function stuckNotice(status, counts) {
  const amount = sum(counts.filter((row) => row.status === status).map((row) => row.count));
  if (!amount) return null;
  const [filter, text] =
    status === "paused"
      ? ["paused", "A new deployment resumes nothing: "]
      : ["retrying", "An invocation that has made a step stays on its deployment: "];
  const address = to("invocations", { status: filter });
  return notice("warn", text, link(address, `show ${count(amount, `${filter} invocation`)}`));
}

const SERVICE_COLUMNS = [
  [
    "Service",
    (service) => [link(toService(service.name), service.name), !service.public && tag("private")],
  ],
  ["Kind", kindOf],
  ["Revision", ({ revision }) => revision],
  [
    "Handlers",
    ({ name, handlers }) =>
      h(
        ".actions",
        handlers.map((one) => h("a.chip", { href: toService(name, one.name) }, one.name)),
      ),
    "wide",
  ],
];

const WORKER_COLUMNS = [
  ["Worker", (one) => [h("strong", one.name), one.is_stalled && [" ", badge("warn", "Stalled")]]],
  ["Application", ({ application }) => application ?? "embedded"],
  ["Version", ({ version }) => version],
  ["Node", ({ node }) => node],
  ["Running", ({ running }) => number(running)],
  ["Slots", ({ slots }) => (slots === null ? "any" : number(slots))],
  ["Connected", (one) => moment(one.connected_at_ms)],
];

const toOpen = (deployment) => to("invocations", { deployment, status: "unfinished" });

const DEPLOYMENT_COLUMNS = [
  ["Address", (one) => [h("strong", addressOf(one)), h("code.line", one.id)]],
  [
    "Services",
    ({ services }) => services.map(({ name, revision }) => `${name}\u00a0(${revision})`).join(", "),
    "wide",
  ],
  [
    "Status",
    (one) => [
      servedBy(one).length ? badge("good", "Newest") : badge("quiet", "Replaced"),
      one.workers === 0 && [" ", badge("warn", "No worker")],
    ],
  ],
  ["Open", ({ id, use }) => (use ? link(toOpen(id), number(use.pinned + use.waiting)) : "–")],
  ["Registered", (one) => moment(one.created_at)],
  [
    "Actions",
    (one) =>
      h(
        ".actions",
        h("a.button.small", { href: to("invocations", { deployment: one.id }) }, "Invocations"),
        may("admin") &&
          h("a.button.small", { href: to("check", { from: one.id }) }, "Check new code"),
        may("operate") &&
          one.use?.pinned > 0 &&
          servedBy(one).length < one.services.length &&
          h("a.button.small", { href: to("move", { from: one.id }) }, "Move…"),
        may("admin") && button("Remove…", () => confirmRemoval(one), { class: "small" }),
      ),
    "wide",
  ],
];

function useNotices({ pinned, waiting, schedules, latest_for: names }) {
  const calls = (amount) => count(amount, "unfinished invocation");
  return [
    pinned > 0 && notice("bad", `${calls(pinned)} cannot continue without it.`),
    waiting > 0 &&
      notice("bad", `${calls(waiting)} would run on it, and may fail or begin again without it.`),
    pinned + waiting === 0 && h("p", "No unfinished invocation uses it."),
    schedules > 0 && notice("warn", `It takes the runs of ${count(schedules, "schedule")}.`),
    names.length > 0 && notice("warn", `It takes the new calls of ${names.join(", ")}.`),
  ];
}

const hasNewUse = (now, shown) =>
  ["pinned", "waiting", "schedules"].some((kind) => now[kind] && !shown[kind]) ||
  now.latest_for.some((name) => !shown.latest_for.includes(name));

function confirmRemoval(deployment) {
  async function readUse() {
    const use = (await readUses()).get(deployment.id);
    if (!use) throw new Error("This deployment has been removed.");
    return use;
  }
  openDialog({
    title: `Remove ${addressOf(deployment)}`,
    verb: "Remove",
    isDangerous: true,
    preview: readUse,
    render: useNotices,
    async act(shown) {
      if (hasNewUse(await readUse(), shown))
        throw new Error("Nothing was removed: it has come into use.");
      await request("DELETE", `deployments/${deployment.id}?force=true`);
      toast("Removed.");
    },
  });
}
