// An action on all invocations that match a filter. The node plans it, and applies it in parts.

import {
  ACTIONS,
  appliesTo,
  effectOf,
  keyChoice,
  listOf,
  moveNotice,
  PLAN_TIMEOUT_MS,
  RESTART,
} from "./actions.js";
import { query, request, sql } from "./api.js";
import { openDialog } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { count, number } from "./format.js";
import { may } from "./session.js";
import { retrying } from "./status.js";
import { button, checkbox, facts, notice, snippet, toast } from "./widgets.js";

const PART_SUBJECTS = 100;
const EXAMPLES_MAX = 3;

/** `list` is what the user sees: {rows, selection, condition, filterWords}. */
export const bulkButtons = (list, isOutdated) =>
  ACTIONS.map(
    (action) =>
      may("operate") &&
      list.rows.some((row) => appliesTo(action, row)) &&
      button(`${action.verb}…`, () => confirmBulk(action, list), {
        class: "small",
        disabled: isOutdated,
      }),
  );

/** What the node will do, with the first subjects as examples. `restatectl` gets the same plan. */
async function readPlan({ batch: [action, , status] }, selection, options) {
  const body = { action, selection: { ...selection, ...(status && { status }) }, ...options };
  const signal = AbortSignal.timeout(PLAN_TIMEOUT_MS);
  const plan = await request("POST", "internal/batches/plan", body, { signal });
  const ids = plan.subjects.slice(0, EXAMPLES_MAX).map(({ id }) => id);
  const examples = ids.length
    ? await query(sql`select id, target, status, ${retrying()} as is_retrying, completion_result,
      stop_reason, left(completion_failure, 20) as completion_failure
      from sys_invocation where id in ${ids}`)
    : [];
  return { ...plan, examples };
}

/** The node skips the subjects in `recheck` that no longer match. */
async function applyPart(part, recheck) {
  const options = part.action === "retry" ? { signal: AbortSignal.timeout(PLAN_TIMEOUT_MS) } : {};
  const send = (body) => request("POST", "internal/batches/apply", body, options);
  if (!recheck) return send(part);
  // JSON leaves out the subjects that have no version.
  const versions = Object.fromEntries(part.subjects.map(({ id }) => [id, recheck.versions[id]]));
  return send({ ...part, recheck: { ...recheck, versions } });
}

const refusalText = (refusals) =>
  `${number(refusals.length)} refused, such as: ${refusals[0].error}`;

function confirmBulk(action, { selection, condition, filterWords }) {
  const [name, done] = action.batch;
  const form = {};
  const optionsOf = () => ({ key: form.key, deployment: form.moves ? "latest" : undefined });
  const tally = { sent: 0, done: 0, changed: 0, refusals: [], isRepeated: false };
  let plan, planned;

  async function readNewPlan() {
    const options = optionsOf();
    plan = await readPlan(action, selection, options);
    planned = JSON.stringify(options);
  }

  async function preview() {
    await readNewPlan();
    if (!plan.has_workflows) return;
    form.key = "{key}-2";
    await readNewPlan();
  }

  /** The user has confirmed the former plan, so one with other numbers is only shown. */
  async function followChanges() {
    const before = plan;
    await readNewPlan();
    if (plan.subjects.length !== before.subjects.length)
      throw new Error("The numbers have changed. Check them, and confirm again.");
  }

  /** After an error, a second click sends the same part again. */
  async function sendPart() {
    const subjects = plan.subjects.slice(tally.sent, tally.sent + PART_SUBJECTS);
    const part = { action: name, batch: plan.batch, subjects, deployment: optionsOf().deployment };
    if (plan.retries_stopped) part.retries_stopped = true;
    const { isRepeated } = tally;
    tally.isRepeated = true;
    const results = await applyPart(part, plan.recheck);
    tally.isRepeated = false;
    tally.sent += subjects.length;
    tally.done += results.done;
    tally.changed += results.changed;
    tally[isRepeated ? "done" : "changed"] += results.gone;
    tally.refusals.push(...results.refusals);
  }

  const isChanged = () => !tally.sent && planned !== JSON.stringify(optionsOf());
  const summary = () =>
    `${done} ${number(tally.done)} of ${count(plan.matched, "invocation")}.` +
    (tally.changed ? ` ${number(tally.changed)} had changed meanwhile.` : "");

  openDialog({
    title: `${action.verb}: all that match`,
    verb: `${action.verb.split(" ")[0]} all`,
    isDangerous: action.isDangerous,
    preview,
    canAct: () => isChanged() || tally.sent < plan.subjects.length,
    render: () => [
      facts(filterWords),
      h("details", h("summary", "As SQL"), snippet(String(condition))),
      planText(action, selection, plan),
      "key" in form && !tally.sent && [keyChoice(form), h("p", "{key} is the former key of each.")],
      action.path === "resume" && checkbox("Move them to the newest deployment", form, "moves"),
      form.moves && moveNotice(),
      tally.sent > 0 && h("p", summary(), " Close stops the rest."),
    ],
    async act() {
      const shown = document.querySelector("dialog");
      if (isChanged()) await followChanges();
      while (tally.sent < plan.subjects.length && shown.open) {
        await sendPart();
        redraw();
      }
      if (tally.refusals.length) throw new Error(refusalText(tally.refusals));
      toast(summary());
    },
  });
}

const planText = (action, selection, { subjects, examples, notes, refusals }) => [
  action === RESTART &&
    !selection.status &&
    h("p", "Only failed invocations are restarted, once each. Choose a status for others."),
  h(
    "p",
    "This changes ",
    h("strong", count(subjects.length, "invocation")),
    action.reachesCalls && " and the calls that they wait for",
    subjects.length > examples.length ? ", such as:" : subjects.length ? ":" : ".",
  ),
  listOf(examples),
  notes.map((note) => h("p", note)),
  refusals.length > 0 && notice("warn", refusalText(refusals)),
  effectOf(action),
];
