// Replays the open invocations of a deployment against other code, and lists those that it breaks.
// A move does the same, and pins those that fit to the newer code.

import { toInvocation, toSchedule } from "../address.js";
import { request } from "../api.js";
import { h, redraw } from "../dom.js";
import { count, number, shortId, sum } from "../format.js";
import { placeOf } from "../registration.js";
import { deploymentName, may } from "../session.js";
import {
  card,
  checkbox,
  failure,
  heading,
  input,
  link,
  muted,
  notice,
  shortList,
  submit,
  table,
  task,
} from "../widgets.js";

const GROUPS_MAX = 100;
const IDS_MAX = 5;
const UNPROVEN = ["unanswered", "too-large", "busy"];
const NOUNS = { open: "open invocation", delayed: "delayed call", schedule: "schedule" };

/** A link from elsewhere only fills the field. It must not make the node call an address. */
export function checkView({ from, address = "" }) {
  const form = { address };
  let report = null;

  const checking = task(async () => {
    const body = { ...placeOf(form), from, use_http_11: form.use_http_11 || null };
    report = emptyReport();
    await fill(report, "deployments/check", body);
  });

  const fields = () =>
    h(
      "form.card.body.stack",
      { onsubmit: checking.run },
      h(
        ".fields",
        input("Address of the new code", form, "address", {
          required: true,
          placeholder: "http://localhost:9081; it need not be registered",
        }),
        submit("Check", checking),
      ),
      checkbox("The service speaks only HTTP/1.1", form, "use_http_11"),
      form.address.startsWith("arn:") && input("Role to assume", form, "role"),
      h(
        "p.muted",
        "No step runs, and nothing is stored. Code outside steps does run. ",
        "A journal that fits proves nothing about the code after its last entry, or inside steps.",
      ),
      failure(checking.error),
    );

  const render = () => [
    heading(
      "Check new code",
      `Against the open invocations of ${deploymentName(from) ?? "its services"}`,
    ),
    may("admin") ? fields() : notice("quiet", "You may not check code here."),
    report && !checking.error && result(report, "fit", "Checked", "Checking"),
  ];
  return { title: "Check new code", render };
}

/** Moves the open invocations of a replaced deployment to the newest one of each service. */
export function moveView({ from }) {
  const form = {};
  let report = null;

  const moving = task(async () => {
    const body = { accept_unproven: !!form.acceptsUnproven };
    report = emptyReport();
    await fill(report, `deployments/${encodeURIComponent(from)}/move`, body);
  });

  const fields = () =>
    h(
      "form.card.body.stack",
      { onsubmit: moving.run },
      h("p", "Each invocation that is proven to fit the newest code of its service moves there."),
      checkbox("Also move those that are not proven to fit", form, "acceptsUnproven"),
      h(".actions", submit("Move", moving)),
      failure(moving.error),
    );

  const render = () => [
    heading("Move open invocations", `From ${deploymentName(from)}`),
    may("operate") ? fields() : notice("quiet", "You may not move invocations here."),
    report && result(report, "moved", "Done", moving.error ? "Interrupted" : "Moving"),
  ];
  return { title: "Move open invocations", render };
}

const emptyReport = () => ({
  fit: 0,
  misfits: new Map(),
  skipped: new Map(),
  isComplete: false,
  listed: shortList(GROUPS_MAX),
});

/** Asks for one page after the other, while the user stays. */
async function fill(report, path, body) {
  const openedAt = location.hash;
  while (!report.isComplete && location.hash === openedAt) {
    const page = await request("POST", path, body);
    add(report, page);
    body.after = page.next;
    redraw();
  }
}

/** Groups as `CheckReport` does, but keeps only the ids that the view shows. */
function add(report, { fit, misfits, skipped, next }) {
  report.fit += fit;
  report.isComplete = next === null;
  for (const group of misfits) {
    const { handler, subject, deployment, misfit } = group;
    const key = JSON.stringify([handler, subject, deployment, misfit.now, misfit.recorded]);
    const known = report.misfits.get(key) ?? { ...group, key, count: 0, ids: [] };
    const ids = [...known.ids, ...group.ids].slice(0, IDS_MAX);
    report.misfits.set(key, { ...known, count: known.count + group.count, ids });
  }
  for (const one of skipped) {
    const before = report.skipped.get(one.handler)?.count ?? 0;
    report.skipped.set(one.handler, { ...one, count: before + one.count });
  }
}

function result({ fit, misfits, skipped, isComplete, listed }, verb, done, doing) {
  const groups = [...misfits.values()].sort((one, other) => other.count - one.count);
  const others = sum(groups.map((group) => group.count));
  const unproven = sum(groups.filter(isUnproven).map((group) => group.count));
  const totals = [
    `${number(fit)} ${verb}`,
    `${number(others - unproven)} ${verb === "fit" ? "do not" : "do not fit"}`,
    ...(unproven ? [`${number(unproven)} not proven`] : []),
  ].join(", ");
  const tone = others > unproven ? "bad" : unproven ? "warn" : "good";
  return [
    isComplete
      ? notice(tone, `${done}: ${totals}.`)
      : notice("quiet", `${doing}: ${totals} so far.`),
    [...skipped.values()].map((one) =>
      notice("warn", `${one.handler}: skipped ${count(one.count, "invocation")}: ${one.reason}.`),
    ),
    others > 0 &&
      card(
        unproven ? "What does not fit, or is not proven" : "What does not fit",
        null,
        listed(groups, (some) => table(some, COLUMNS, ({ key }) => key)),
      ),
  ];
}

const isUnproven = ({ misfit }) => UNPROVEN.includes(misfit.cause);

/** The step has the number that the timeline and the SDK give it. */
function reason(group) {
  const { step, entry, recorded, now, detail } = group.misfit;
  const place = step ? `step ${step}` : `entry ${entry}`;
  return [
    isUnproven(group) && "not proven: ",
    recorded ? `${place} is ${recorded}, but ${now}` : now,
    detail && h("p", muted(detail)),
  ];
}

const examples = ({ subject, ids }) =>
  h(
    ".actions",
    ids.map((id) =>
      subject === "schedule" ? link(toSchedule(id), id) : link(toInvocation(id), shortId(id)),
    ),
  );

const COLUMNS = [
  [
    "Handler",
    (group) => [h("strong", group.handler), h("p", count(group.count, NOUNS[group.subject]))],
  ],
  ["Reason", reason, "wide"],
  ["Such as", examples, "wide"],
];
