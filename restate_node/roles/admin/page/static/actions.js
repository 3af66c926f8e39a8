// Cancel, kill, pause, resume, restart and purge, each with a preview of what it will do.

import { go, search, toInvocation } from "./address.js";
import { all, query, request, sql } from "./api.js";
import { openDialog } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { count, number } from "./format.js";
import { deploymentOf, may, serviceNamed } from "./session.js";
import { invocationLink, readReasons, statusBadge } from "./status.js";
import { button, checkbox, input, notice, select, snippet, toast } from "./widgets.js";

const REACHED_MAX = 100;
const BATCH_IDS = 100;
const SELECTED_ROWS = 100_000; // Of one query: the page accepts answers of a limited size.
const ACTIVE = ["ready", "running", "backing-off", "suspended"];
export const UNFINISHED = [...ACTIVE, "paused", "pending", "scheduled"];

const RESTART = {
  verb: "Restart",
  path: "restart-as-new",
  statuses: ["completed"],
  // A restart leaves a note on both invocations, so a new one has been restarted if it has two.
  needed: sql`not coalesce(last_operation = 'restart-as-new' and (restarted_from is null
    or operations_json like '%"restart-as-new"%"restart-as-new"%'), false)`,
  done: "This is the new invocation.",
  effect: "A new invocation starts with the same input, on the newest deployment.",
};
const ACTIONS = [
  {
    verb: "Resume",
    path: "resume",
    statuses: ["paused"],
    done: "Resumed.",
    effect: "The handler continues where it stopped. Completed steps do not run again.",
  },
  {
    verb: "Retry now",
    path: "resume",
    statuses: ["backing-off"],
    done: "The next attempt has started.",
    effect: "The next attempt starts at once. Completed steps do not run again.",
  },
  {
    verb: "Pause",
    path: "pause",
    statuses: ACTIVE,
    done: "Paused.",
    effect: "No attempt runs until you resume. A key stays locked, and callers keep waiting.",
  },
  {
    verb: "Cancel",
    path: "cancel",
    statuses: UNFINISHED,
    needed: sql`coalesce(last_operation, '') <> 'cancel'`,
    reachesCalls: true,
    done: "Cancellation sent. The status changes when the handler has ended.",
    effect: "The handler gets an error and can undo its work. If it has not begun, it never will.",
  },
  {
    verb: "Kill",
    path: "kill",
    statuses: UNFINISHED,
    reachesCalls: true,
    isDangerous: true,
    done: "Killed.",
    effect: "The handler stops at once and undoes nothing. Its work may stay half done.",
  },
  RESTART,
  {
    verb: "Purge",
    path: "purge",
    statuses: ["completed"],
    isDangerous: true,
    done: "Purged.",
    effect: "Result and journal are deleted. The same idempotency or workflow key can run again.",
  },
];

const patch = (path, id, parameters = {}) =>
  request("PATCH", `invocations/${id}/${path}${search(parameters)}`);

/** Only an invocation that does not run can move to another deployment. */
async function perform(action, { id, status }, parameters) {
  if (parameters.deployment === "latest" && status !== "paused") await patch("pause", id);
  return patch(action.path, id, parameters);
}

const listOf = (invocations) =>
  h(
    "ul.list",
    invocations.map((one) => h("li.row", invocationLink(one), statusBadge(one))),
  );

const effectOf = (action, step) => [
  action.isDangerous ? notice("bad", action.effect) : h("p", action.effect),
  action === RESTART &&
    notice(
      "warn",
      step
        ? `It keeps the steps before step ${step.number} with their results. The others run again.`
        : "Every step runs again, with its side effects.",
    ),
];

function isPossible(action, invocation) {
  if (!may("operate") || !action.statuses.includes(invocation.status)) return false;
  return action !== RESTART || invocation.journal_size > 0;
}

function isWorkflowRun(invocation) {
  const handlers = serviceNamed(invocation.target_service_name)?.handlers;
  return handlers?.find(({ name }) => name === invocation.target_handler_name)?.ty === "Workflow";
}

const keyChoice = (parameters) => [
  input("New key", parameters, "key", { required: true }),
  h("p", "A workflow runs once for each key. It keeps the state and promises of the kept steps."),
];

export const actionButtons = (invocation) =>
  ACTIONS.map(
    (action) =>
      isPossible(action, invocation) &&
      button(`${action.verb}…`, () => confirm(action, invocation), {
        class: action.path === "resume" && "primary",
      }),
  );

export const restartButton = (invocation, step) =>
  step.number > 0 &&
  isPossible(RESTART, invocation) &&
  button("Restart from this step…", () => confirm(RESTART, invocation, step), {
    class: "small",
  });

function confirm(action, invocation, step) {
  const pinned = invocation.pinned_deployment_id;
  const next = pinned ?? serviceNamed(invocation.target_service_name)?.deployment_id;
  const resumes = action.path === "resume";
  const parameters = { from: step && step.index - 1 };
  const needsKey = action === RESTART && isWorkflowRun(invocation);
  if (needsKey) parameters.key = `${invocation.target_service_key}-2`;
  openDialog({
    title: `${action.verb}: ${invocation.target}`,
    verb: action.verb === "Cancel" ? "Cancel invocation" : action.verb,
    isDangerous: action.isDangerous,
    async preview() {
      const latest = resumes && (await readReasons(invocation.id)).chain[0]?.newer_deployment;
      if (latest) parameters.deployment = "keep";
      return { latest, calls: action.reachesCalls && (await openCalls(invocation.id)) };
    },
    render: ({ calls, latest }) => [
      effectOf(action, step),
      needsKey && keyChoice(parameters),
      calls && reach(calls),
      latest
        ? deploymentChoice(parameters, pinned, latest)
        : resumes && next && h("p", `It runs at ${place(next)}`),
    ],
    async act() {
      const answer = await perform(action, invocation, parameters);
      if (answer?.new_invocation_id) go(toInvocation(answer.new_invocation_id));
      toast(action.done);
    },
  });
}

const place = (id) => deploymentOf(id)?.uri ?? id;

const mismatchNotice = () =>
  notice(
    "warn",
    "The new code must make the recorded steps in the same order, or fail with RT0016.",
  );

function deploymentChoice(parameters, pinned, latest) {
  return [
    h("p", h("strong", "The service has a newer deployment."), " If it has your fix, choose it."),
    select("Deployment", parameters, "deployment", [
      ["keep", `The same: ${place(pinned)}`],
      ["latest", `The newest: ${place(latest)}`],
    ]),
    parameters.deployment === "latest" && mismatchNotice(),
  ];
}

/** The unfinished calls below an invocation, level by level. */
async function openCalls(id) {
  const found = new Map();
  let callers = [id];
  while (callers.length && found.size < REACHED_MAX) {
    const calls = await query(sql`select invoked_id from sys_journal
      where id in ${callers} and entry_type = 'Command: Call'`);
    const ids = calls.map((call) => call.invoked_id).filter((id) => id && !found.has(id));
    callers = [];
    while (ids.length && found.size < REACHED_MAX) {
      const open = await query(sql`select id, target, status from sys_invocation
        where id in ${ids.splice(-REACHED_MAX)} and status <> 'completed'`);
      open.forEach((call) => found.set(call.id, call));
      callers.push(...open.map((call) => call.id));
    }
  }
  return [...found.values()];
}

function reach(calls) {
  if (!calls.length) return h("p", "It waits for no other call. Calls that it only sent go on.");
  const amount = `${calls.length >= REACHED_MAX ? "at least " : ""}${count(calls.length, "call")}`;
  return [
    h("p", `This also reaches ${amount} below it. Calls that it only sent go on.`),
    listOf(calls),
  ];
}

/** Buttons for all invocations that match `condition`; `rows` are those that the user sees. */
export const bulkButtons = (rows, condition) =>
  ACTIONS.map(
    (action) =>
      may("operate") &&
      rows.some(({ status }) => action.statuses.includes(status)) &&
      button(`${action.verb}…`, () => confirmBulk(action, condition), { class: "small" }),
  );

/** The ids that match now, and the newest rows as examples. */
async function selection(where) {
  const ids = [];
  for (let rows = null; !rows || rows.length === SELECTED_ROWS; ) {
    rows = await query(sql`select id from sys_invocation
      where ${where} and id > ${ids.at(-1) ?? ""} order by id limit ${SELECTED_ROWS}`);
    for (const { id } of rows) ids.push(id);
  }
  const examples = await query(sql`select id, target, status, completion_result,
    left(completion_failure, 20) as completion_failure from sys_invocation
    where ${where} order by created_at desc limit 3`);
  return { ids, examples };
}

/** Returns the refusals. With `once`, the node restarts no invocation twice. */
async function performOnMany(action, ids, moves) {
  const post = (path, more) =>
    request("POST", `internal/invocations_batch_operations/${path}`, {
      invocation_ids: ids,
      ...more,
    });
  if (moves && !action.statuses.includes("paused")) await post("pause");
  return (await post(action.path, { once: true, deployment: moves ? "latest" : null })).failed;
}

function confirmBulk(action, condition) {
  const where = all(condition, sql`status in ${action.statuses}`, action.needed);
  const [form, refusals] = [{}, []];
  let sent = 0; // A second click continues here.
  openDialog({
    title: `${action.verb}: all that match`,
    verb: `${action.verb.split(" ")[0]} all`,
    isDangerous: action.isDangerous,
    preview: () => selection(where),
    render: ({ ids, examples }) => [
      snippet(String(condition)),
      h(
        "p",
        "This changes ",
        h("strong", count(ids.length, "invocation")),
        action.reachesCalls && " and the calls that they wait for",
        ". ",
        action.needed && "It skips those that had this action before. ",
        ids.length > 0 && "For example:",
      ),
      listOf(examples),
      effectOf(action),
      action.path === "resume" && checkbox("Move them to the newest deployment", form, "moves"),
      form.moves && mismatchNotice(),
      sent > 0 && h("p", `${number(sent)} of ${number(ids.length)} sent. Close stops the rest.`),
    ],
    async act({ ids }) {
      const shown = document.querySelector("dialog");
      while (sent < ids.length && shown.open) {
        const batch = ids.slice(sent, sent + BATCH_IDS);
        refusals.push(...(await performOnMany(action, batch, form.moves)));
        sent += batch.length;
        redraw();
      }
      if (refusals.length)
        throw new Error(`${number(refusals.length)} refused, such as: ${refusals[0].error}`);
      toast(`${action.verb}: sent to ${count(sent, "invocation")}.`);
    },
  });
}
