// One schedule: its next runs, the outcomes of its last runs, and its definition.

import { to, toInvocation, toService } from "../address.js";
import { all, query, request, sql } from "../api.js";
import { h } from "../dom.js";
import { duration, number } from "../format.js";
import { readable } from "../json.js";
import { may, now, serviceNamed } from "../session.js";
import { failureLine, statusBadge } from "../status.js";
import {
  button,
  card,
  facts,
  heading,
  link,
  loading,
  localTime,
  moment,
  notice,
  pre,
  table,
  weekday,
} from "../widgets.js";
import {
  CATCH_UPS,
  confirmDeletion,
  OVERLAPS,
  readRuns,
  readSchedule,
  runButtons,
  scheduleBadge,
  unknownSchedule,
  whenOf,
} from "./schedules.js";
import { setByHand } from "./set_by_hand.js";

const RUNS_MAX = 10;
const SEARCHED = [100, 5000];

export function scheduleView(name) {
  let schedule, upcoming, known;
  let runs = [];

  async function load() {
    const found = await readSchedule(name);
    upcoming = found?.status === "active" ? await readNextRuns(found) : { runs: [] };
    // A run that waits for its jitter belongs to a moment that has passed.
    const next = found?.next_run_at;
    if (next)
      upcoming.runs = [next, ...upcoming.runs.filter((at) => Date.parse(at) > Date.parse(next))];
    schedule = found;
    runs = schedule?.last_run ? await readLastRuns() : [];
  }

  async function readLastRuns() {
    const last = schedule.last_run.invocation_id;
    if (known?.last !== last) known = { last, ids: await findRuns(schedule) };
    // Older runs belong to a deleted schedule of the same name.
    return (await readRuns(known.ids)).slice(0, Math.min(RUNS_MAX, schedule.started));
  }

  function render() {
    if (schedule === undefined) return loading();
    if (!schedule) return unknownSchedule(name);
    const none = schedule.started ? "No run is retained." : "The schedule has not run yet.";
    return [
      heading(
        [name, " ", scheduleBadge(schedule)],
        [schedule.target, " · ", whenOf(schedule)],
        may("operate") && [
          runButtons(schedule),
          h("a.button", { href: to("schedule-form", { name }) }, "Change"),
          button("Delete…", () => confirmDeletion(schedule)),
        ],
      ),
      schedule.problem && notice("bad", schedule.problem),
      h(
        ".split.reverse",
        card(
          "Last runs",
          ["started", "skipped", "queued"]
            .map((what) => `${number(schedule[what])} ${what}`)
            .join(" · "),
          runs.length ? table(runs, RUNS, ({ id }) => id) : h("p.body.muted", none),
          runs.length > 0 && runs.length < schedule.started && cutNote(runs, schedule),
        ),
        h(
          ".stack",
          nextRunsCard(upcoming, schedule.status === "ended" ? "It has ended." : "It is paused."),
          card("Definition", null, h(".body.stack", definition(schedule))),
        ),
      ),
      setByHand((one) => !one.isLimit && name === `tasks.${one.service}.${one.task}`),
    ];
  }

  return { title: name, load, render };
}

const cutNote = (runs, { started }) =>
  h(
    "footer.muted",
    `You see ${runs.length} of ${number(started)} runs. `,
    runs.length < RUNS_MAX && "The others are too old, not retained, or had another target.",
  );

export const TIMING = ["name", "cron", "every", "time_zone", "start", "end", "jitter"];

/** Returns {runs, mistake}. The node computes them, with its time zones. */
export const readNextRuns = (schedule) =>
  request(
    "POST",
    "ui/api/next-runs",
    JSON.stringify({ ...schedule, target: "/" }, [...TIMING, "target"]),
  );

const nextRun = (time) =>
  h("li", h("span", `${weekday(time)}, `, localTime(time)), h("small", moment(time)));

export const nextRunsCard = ({ runs, mistake }, none) =>
  card(
    "Next runs",
    runs.length > 0 && "Your local time",
    runs.length
      ? h("ul.list.times", runs.slice(0, 5).map(nextRun))
      : h("p.body.muted", mistake ?? none),
  );

export function targetOf({ target }) {
  const [service, ...key] = target.split("/");
  return { service, handler: key.pop(), key: key.join("/") };
}

/** No index leads from a schedule to its runs, so this searches the newest calls of its handler. */
async function findRuns(schedule) {
  const { service, handler, key } = targetOf(schedule);
  const kind = serviceNamed(service)?.handlers.find(({ name }) => name === handler)?.ty;
  const [column, prefix] =
    kind === "Workflow" ? [sql`target_service_key`, key] : [sql`idempotency_key`, schedule.name];
  const ofHandler = sql`target_service_name = ${service} and target_handler_name = ${handler}`;
  // The key narrows the search, but earlier runs may have had another one.
  const ofKey = key && kind !== "Workflow" && all(ofHandler, sql`target_service_key = ${key}`);
  const searches = [ofKey, ofHandler]
    .filter(Boolean)
    .flatMap((calls) => SEARCHED.map((limit) => [calls, limit]));
  const ids = new Set([schedule.last_run.invocation_id]);
  for (const [calls, limit] of searches) {
    const found = await query(sql`select id from (select id, created_at, ${column}
        from sys_invocation where ${calls} order by created_at desc limit ${limit})
      where strpos(${column}, ${`${prefix}@`}) = 1 order by created_at desc limit ${RUNS_MAX}`);
    found.forEach(({ id }) => ids.add(id));
    if (ids.size >= Math.min(RUNS_MAX, schedule.started)) break;
  }
  return [...ids];
}

const RUNS = [
  [
    "Started",
    (run) => [
      link(toInvocation(run.id), localTime(run.created_at)),
      h("small", moment(run.created_at)),
    ],
  ],
  ["Outcome", (run) => [statusBadge(run), failureLine(run)], "half"],
  [
    "Duration",
    (run) => duration((Date.parse(run.completed_at) || now()) - Date.parse(run.created_at)),
    "number",
  ],
];

function definition(schedule) {
  const { service, handler, key } = targetOf(schedule);
  const { body, start, end, jitter } = schedule;
  return [
    facts({
      Handler: link(toService(service, handler), `${service}/${handler}`),
      Key: key,
      "If the previous run has not ended": OVERLAPS[schedule.overlap],
      "Of missed moments": CATCH_UPS[schedule.catch_up],
      Jitter: jitter !== "0s" && jitter,
      Start: start && localTime(start),
      End: end && localTime(end),
      Scope: schedule.scope && link(to("flow", { name: schedule.scope }), schedule.scope),
      "Limit key": schedule.limit_key,
    }),
    body !== undefined && h("div", h("small", "Input"), pre(readable(body))),
  ];
}
