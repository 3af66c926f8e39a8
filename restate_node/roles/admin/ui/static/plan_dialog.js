// The dialog for an action that the node plans: its plan, its questions, and then its parts.
//
// It works through a list of the node's batch requests. An answer puts its own requests in front.

import { ACTIONS, effectOf, listOf, moveNotice, RESTART } from "./actions.js";
import { go, toInvocation } from "./address.js";
import { query, request, sql } from "./api.js";
import { openDialog } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { count, number, shortId } from "./format.js";
import { retrying } from "./status.js";
import {
  button,
  checkbox,
  input,
  link,
  muted,
  notice,
  shortList,
  snippet,
  toast,
} from "./widgets.js";

const PLAN_TIMEOUT_MS = 600_000; // The node asks a leader about each restart and retry.
const PART_SUBJECTS = 100;
const EXAMPLES_MAX = 3;
const REFUSALS_MAX = 10;

/** What the node will do, with the first subjects as examples. `restatectl` gets the same plan. */
async function readPlan(body) {
  const signal = AbortSignal.timeout(PLAN_TIMEOUT_MS);
  const plan = await request("POST", "internal/batches/plan", body, { signal });
  const ids = plan.subjects.slice(0, EXAMPLES_MAX).map(({ id }) => id);
  const examples = ids.length
    ? await query(sql`select id, target, status, ${retrying()} as is_retrying, completion_result,
      stop_reason, left(completion_failure, 20) as completion_failure
      from sys_invocation where id in ${ids}`)
    : [];
  const asked = new Set(plan.questions.flatMap((question) => question.ids));
  return { ...plan, examples, refusals: plan.refusals.filter(({ id }) => !asked.has(id)) };
}

/** The node skips the subjects in `recheck` that no longer match. */
async function applyPart(part, recheck) {
  const isPlanned = ["retry", "restart"].includes(part.action);
  const options = isPlanned ? { signal: AbortSignal.timeout(PLAN_TIMEOUT_MS) } : {};
  const send = (body) => request("POST", "internal/batches/apply", body, options);
  if (!recheck) return send(part);
  // JSON leaves out the subjects that have no version.
  const versions = Object.fromEntries(part.subjects.map(({ id }) => [id, recheck.versions[id]]));
  return send({ ...part, recheck: { ...recheck, versions } });
}

/** A batch is {action, body, subject, about}. `subject` ends the title, `about` leads the text. */
export function confirmBatches(batch, ...later) {
  const { action, body, subject, about } = batch;
  const [name, done] = action.batch;
  const isOne = body.selection.ids?.length === 1;
  const form = { key: body.key };
  const optionsOf = () => ({
    key: form.key || undefined,
    deployment: form.moves ? "latest" : undefined,
  });
  const tally = { sent: 0, done: 0, changed: 0, refusals: [], restarts: [], isRepeated: false };
  const listed = shortList(REFUSALS_MAX);
  let plan, planned;

  async function preview() {
    const options = optionsOf();
    plan = await readPlan({ ...body, ...options });
    planned = JSON.stringify(options);
  }

  /** The user has confirmed the former plan, so one with other numbers is only shown. */
  async function followChanges() {
    const before = plan;
    await preview();
    if (plan.subjects.length !== before.subjects.length || !plan.subjects.length)
      throw new Error("The plan has changed. Check it, and confirm again.");
  }

  /** After an error, a second click sends the same part again. */
  async function sendPart() {
    const subjects = plan.subjects.slice(tally.sent, tally.sent + PART_SUBJECTS);
    const { deployment } = optionsOf();
    const part = { action: name, batch: plan.batch, subjects, deployment, retry: body.retry };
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
    tally.restarts.push(...Object.values(results.restarts));
  }

  function choose(choice) {
    const hasMore = plan.subjects.length > 0 || plan.questions.length > 1;
    confirmBatches(...batchesOf(choice), ...(hasMore ? [batch] : []), ...later);
  }

  const checkAgain = () => confirmBatches(batch, ...later);
  const isChanged = () => !tally.sent && planned !== JSON.stringify(optionsOf());
  const leadsOn = () => later.length > 0 && !plan.refusals.length && !plan.questions.length;
  const summary = () =>
    `${done} ${number(tally.done)} of ${count(plan.matched, "invocation")}.` +
    (tally.changed ? ` ${number(tally.changed)} had changed meanwhile.` : "");

  openDialog({
    title: `${action.verb}: ${subject}`,
    verb: isOne ? action.verb : action.verb.replace(/^\w+/, "$& all"),
    isDangerous: action.isDangerous,
    preview,
    canAct: () => isChanged() || tally.sent < plan.subjects.length || (!tally.sent && leadsOn()),
    render: () => [
      about,
      (plan.subjects.length > 0 || !plan.questions.length) &&
        planText(action, body.selection, plan),
      !tally.sent && plan.questions.map((question) => questionBlock(question, choose)),
      refusalsText([...plan.refusals, ...tally.refusals], listed, checkAgain),
      plan.has_workflows && !tally.sent && keyChoice(form),
      action.path === "resume" && checkbox("Move them to the newest deployment", form, "moves"),
      form.moves && moveNotice(),
      tally.sent > 0 && h("p", summary(), " Close skips the rest."),
    ],
    async act() {
      const shown = document.querySelector("dialog");
      if (isChanged()) await followChanges();
      while (tally.sent < plan.subjects.length && shown.open) {
        await sendPart();
        redraw();
      }
      if (tally.refusals.length) throw new Error(`${number(tally.refusals.length)} refused.`);
      if (isOne && tally.restarts.length && !later.length) go(toInvocation(tally.restarts[0]));
      toast(isOne && tally.done ? action.done : summary());
      if (shown.open && plan.questions.length) checkAgain();
      else if (shown.open && leadsOn()) confirmBatches(...later);
    },
  });
}

/** Each request of an answer gets its own plan, because it relies on the one before. */
const batchesOf = ({ answer, requests }) =>
  requests.map((body, at) => ({
    action: ACTIONS.find(({ batch }) => batch[0] === body.action),
    body,
    subject: count(body.selection.ids.length, "invocation"),
    about: h(
      "p",
      muted(`Your answer: ${answer}.`),
      requests.length > 1 && muted(` Part ${at + 1} of ${requests.length}.`),
    ),
  }));

const questionBlock = ({ ids, text, choices }, choose) =>
  h(
    "section.question.stack",
    notice(
      "warn",
      withLinks(text),
      ids.length > 1 && ` Your answer also counts for ${number(ids.length - 1)} more.`,
    ),
    choices.map((choice) => button(choice.answer, () => choose(choice))),
    h(
      "details",
      h("summary", "As commands"),
      choices.map(({ answer, commands }) => [h("small", answer), commands.map(snippet)]),
    ),
  );

const refusalsText = (refusals, listed, checkAgain) =>
  refusals.length > 0 && [
    listed(refusals, (some) => some.map(({ error }) => notice("warn", withLinks(error)))),
    h(
      ".actions",
      muted(`${number(refusals.length)} refused.`),
      button("Check again", checkAgain, { class: "small" }),
    ),
  ];

const withLinks = (text) =>
  text
    .split(/\b(inv_1[0-9A-Za-z]{33})\b/)
    .map((part, at) => (at % 2 ? link(toInvocation(part), shortId(part)) : part));

const keyChoice = (form) => [
  input("New key", form, "key", { placeholder: "The same key" }),
  h("p", "Under another key, the former workflow stays. {key} stands for its key."),
];

const planText = (action, selection, { subjects, examples, notes }) => [
  action === RESTART &&
    !selection.status &&
    !selection.ids &&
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
  effectOf(action),
];
