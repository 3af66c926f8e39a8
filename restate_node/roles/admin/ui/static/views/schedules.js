// The list of schedules, and what can be done to one.

import { go, search, to, toInvocation, toSchedule } from "../address.js";
import { newKey, query, request, sql } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { parseExcept } from "../json.js";
import { may } from "../session.js";
import { failureLine, retrying, statusBadge } from "../status.js";
import {
  badge,
  button,
  card,
  due,
  empty,
  heading,
  link,
  loading,
  moment,
  muted,
  table,
  toast,
} from "../widgets.js";
import { scheduleNote, setByHand } from "./set_by_hand.js";

export const OVERLAPS = {
  skip: "Skip the new run",
  queue: "Queue the new run",
  allow: "Run both",
  cancel: "Cancel the previous run",
};
export const CATCH_UPS = { last: "Run the latest", none: "Run none", all: "Run all" };
const STATUSES = { active: "good", paused: "warn", ended: "quiet" };

export const pathOf = (name) => `schedules/${encodeURIComponent(name)}`;

/** Returns {schedules, next}, with each body as JSON text. An unknown name is no error. */
const readPage = (from) =>
  request("GET", `schedules${search({ from })}`, undefined, {
    parse: (text) => parseExcept("body", text),
  });

export const readSchedule = async (name) =>
  (await readPage(name)).schedules.find((schedule) => schedule.name === name) ?? null;

/** Those of these invocations that are retained, the newest first. */
export const readRuns = async (ids) =>
  ids.length
    ? query(sql`select id, status, created_at, completed_at, completion_result, stop_reason,
      left(completion_failure, 300) as completion_failure, left(last_failure, 600) as last_failure,
      ${retrying()} as is_retrying from sys_invocation where id in ${ids}
      order by created_at desc, id`)
    : [];

export const unknownSchedule = (name) =>
  empty(`No schedule is named ${name}`, link(to("schedules"), "Show all schedules"));

export const scheduleBadge = ({ status, problem }) =>
  badge(problem ? "bad" : STATUSES[status], status[0].toUpperCase() + status.slice(1));

export const whenOf = ({ cron, every, time_zone }) =>
  cron ? [h("code", cron), " ", muted(time_zone)] : `every ${every}`;

export function schedulesView({ from }) {
  let page, runs;

  async function load() {
    page = await readPage(from);
    runs = await readRuns(page.schedules.flatMap((one) => one.last_run?.invocation_id ?? []));
  }

  function lastRun({ last_run }) {
    if (!last_run) return muted("None yet");
    const run = runs?.find(({ id }) => id === last_run.invocation_id);
    if (!run) return muted(moment(last_run.moment));
    const address = toInvocation(run.id);
    return [statusBadge(run), " ", link(address, moment(last_run.moment)), failureLine(run)];
  }

  const columns = [
    ["Name", ({ name, target }) => [link(toSchedule(name), name), h("small", target)]],
    ["When", whenOf],
    ["Status", scheduleBadge],
    ["Next run", (one) => (one.next_run_at ? due(Date.parse(one.next_run_at)) : muted("–"))],
    ["Last run", lastRun, "wide third"],
    [
      "Runs",
      (one) => [
        number(one.started),
        h("small", one.skipped > 0 && `${number(one.skipped)} skipped`),
      ],
      "number optional",
    ],
    ["", (one) => may("operate") && h(".actions", runButtons(one, "small")), "tools"],
  ];

  function list({ schedules, next }) {
    if (!schedules.length && !from)
      return h(
        ".card",
        empty(
          "No schedules yet",
          "A schedule calls a handler by a cron expression or an interval.",
        ),
      );
    return card(
      [count(schedules.length, "schedule"), (from || next) && " on this page"],
      [
        from && link(to("schedules"), "First page"),
        next && link(to("schedules", { from: next }), "Next page"),
      ],
      table(schedules, columns, ({ name }) => name),
    );
  }

  const render = () => [
    heading(
      "Schedules",
      "Handlers that the cluster calls at certain times",
      may("operate") && h("a.button.primary", { href: to("schedule-form") }, "New schedule"),
    ),
    page ? list(page) : loading(),
    setByHand((one) => one.task && !one.isLimit),
  ];
  return { title: "Schedules", load, render };
}

export const runButtons = (schedule, size) => [
  button("Run now…", () => confirmRun(schedule), { class: size }),
  schedule.status !== "ended" &&
    button(schedule.status === "paused" ? "Resume…" : "Pause…", () => confirmPause(schedule), {
      class: size,
    }),
];

function confirmRun({ name, target, running, overlap }) {
  // A second click after a lost answer adds no second run.
  const headers = { "idempotency-key": newKey() };
  openDialog({
    title: `Run ${name} now`,
    verb: "Run now",
    render: () => [
      h("p", "This calls ", h("strong", target), " once. The planned runs stay as they are."),
      running && h("p", `The last run has not ended. The schedule says: ${OVERLAPS[overlap]}.`),
    ],
    async act() {
      await request("POST", `${pathOf(name)}/run-now`, undefined, { headers });
      toast("Added a run.");
    },
  });
}

function confirmPause({ name, status, queued }) {
  const verb = status === "paused" ? "Resume" : "Pause";
  const drops = queued ? `, and drops ${count(queued, "queued run")}` : "";
  openDialog({
    title: `${verb} ${name}`,
    verb,
    render: () =>
      h(
        "p",
        status === "paused"
          ? "The schedule continues with its next moment. Moments during the pause never run."
          : `The schedule starts no more runs${drops}. Runs that have started continue.`,
      ),
    async act() {
      await request("POST", `${pathOf(name)}/${verb.toLowerCase()}`);
      toast(`${verb}d.`);
    },
  });
}

export const confirmDeletion = ({ name }) =>
  openDialog({
    title: `Delete ${name}`,
    verb: "Delete",
    isDangerous: true,
    render: () => [
      h("p", "The schedule and its queued runs are gone. Runs that have started continue."),
      scheduleNote(name),
    ],
    async act() {
      await request("DELETE", pathOf(name));
      toast("Deleted.");
      go(to("schedules"));
    },
  });
