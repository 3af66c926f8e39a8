// Flow control: the rules, what uses them now, and the queues in which calls wait.

import { filled, remember, to, toInvocation } from "../address.js";
import { all, query, request, sql } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { refresh } from "../poller.js";
import { may } from "../session.js";
import {
  badge,
  bound,
  button,
  card,
  empty,
  heading,
  link,
  loading,
  moment,
  muted,
  table,
  toast,
} from "../widgets.js";
import { confirmDeletion, editRule, rateOf } from "./rule_form.js";
import { setByHand } from "./set_by_hand.js";
import { withAdvice } from "./sql.js";

const ROWS_MAX = 50;

export function flowView(parameters) {
  const form = { name: parameters.name };
  let shown = null;

  async function load() {
    const name = form.name?.trim() ?? "";
    const found = await readFlow(name.split("/")).catch(withAdvice("Choose a scope."));
    shown = { name, ...found };
  }

  function apply() {
    remember(to("flow", filled(form)));
    refresh();
  }

  function content({ name, rules, counters, queues }) {
    if (!name && !rules.length && !queues.length)
      return h(
        ".card",
        empty(
          "No rules yet",
          "A rule limits how many calls of a scope run at once, or start in a period. ",
          "Calls above the limit wait in a queue.",
        ),
      );
    const part = (title, rows, columns, keyOf, none, first) =>
      card(
        title,
        rows.length >= ROWS_MAX && `The ${ROWS_MAX} ${first}; filter for others`,
        rows.length ? table(rows, columns, keyOf) : h("p.body.muted", none),
      );
    return [
      part("Rules", rules, RULES, (rule) => rule.pattern, "No rule applies.", "first"),
      part("Queues", queues, QUEUES, ({ id }) => id, "No call waits or runs.", "longest"),
      counters.length > 0 &&
        part("Names under wildcards", counters, COUNTERS, pathOf, null, "busiest"),
    ];
  }

  const render = () => [
    heading(
      "Flow control",
      "Limits for calls in scopes, and the calls that wait for them",
      h(
        "form",
        { oninput: apply, onsubmit: apply },
        h("input", {
          ...bound(form, "name"),
          "aria-label": "Filter",
          placeholder: "Filter: scope/limit key",
        }),
      ),
      may("operate") && button("New rule…", () => editRule(), { class: "primary" }),
    ),
    shown ? content(shown) : loading(),
    setByHand((one) => one.isLimit),
  ];
  return { title: "Flow control", load, render };
}

/** `names`: a scope and levels of a limit key. With a scope, the node reads one partition. */
async function readFlow(names) {
  const levels = (conditionOf) =>
    all(...names.map((name, at) => name && name !== "*" && conditionOf(name, at)));
  const ofRules = levels(
    (name, at) => sql`split_part(pattern, '/', ${at + 1}) in ${[name, "*", ""]}`,
  );
  const rules = await query(sql`select * from sys_rules where ${ofRules}
    order by pattern limit ${ROWS_MAX}`);
  const [scope] = names;
  const ofScope = all(scope && scope !== "*" && sql`scope = ${scope}`);
  const ofCounters = levels(
    (name, at) => at > 0 && sql`coalesce(${at > 1 ? sql`l2` : sql`l1`}, ${name}) = ${name}`,
  );
  const counters = await query(sql`select * from sys_user_limits
    where ${ofScope} and ${ofCounters} and strpos(rule_pattern, '*') > 0
    order by num_waiters desc, usage desc, scope, l1, l2 limit ${ROWS_MAX}`);
  const uses = await query(sql`select rule_pattern, count(*) as counters, sum(usage) as running,
    max(usage) as most, sum(num_waiters) as queues from sys_user_limits
    where ${ofScope} and ${ofCounters} group by rule_pattern`);
  const ofQueues = levels((name, at) => at > 0 && sql`split_part(limit_key, '/', ${at}) = ${name}`);
  const queues = await query(sql`select queue.*, head_entry_id, blocked_on, blocked_on_json,
    scheduled_at from (select * from sys_vqueue_meta where ${ofScope} and ${ofQueues}
      and (queue_is_paused or num_inbox + num_running + num_suspended + num_paused > 0)
      order by queue_is_paused desc, num_inbox desc, id limit ${ROWS_MAX}) queue
    left join sys_scheduler using (id)`);
  for (const rule of rules) rule.use = uses.find((use) => use.rule_pattern === rule.pattern);
  return { rules, counters: byName(counters), queues: byName(queues) };
}

const pathOf = ({ scope, l1, l2, limit_key }) =>
  [scope, l1, l2, limit_key].filter(Boolean).join("/");

/** Rows keep their order while their figures change. */
function byName(rows) {
  const name = (row) => `${pathOf(row)} ${row.lock_name ?? row.service_name}`;
  return rows.sort((a, b) => name(a).localeCompare(name(b), "en", { numeric: true }));
}

const toName = (name) => link(to("flow", { name }), name);

/** A lower limit interrupts no call, so more may run than it allows. */
function meter(used, limit, queues) {
  if (queues > 0 && !(used >= limit)) return badge("warn", "At its rate");
  if (!limit) return `${number(used)} running`;
  const width = `${Math.min(100, (100 * used) / limit)}%`;
  return h(
    ".meter",
    { class: used >= limit ? "warn" : "busy" },
    h("span", h("i", { style: { width } })),
    `${number(used)} of ${number(limit)}`,
  );
}

function useOf({ disabled, concurrency, use }) {
  if (disabled) return badge("quiet", "Disabled");
  if (!use) return muted("Idle");
  const notes = [
    use.counters > 1 && `${number(use.running)} in all, under ${number(use.counters)} names`,
    use.queues > 0 && `holds back ${count(use.queues, "queue")}`,
  ];
  return [
    meter(concurrency ? use.most : use.running, concurrency, use.queues),
    h("small", notes.filter(Boolean).join("; ")),
  ];
}

const RULES = [
  ["Pattern", ({ pattern, description }) => [toName(pattern), h("small", description)]],
  ["At a time", ({ concurrency }) => (concurrency ? number(concurrency) : muted("unlimited"))],
  ["Starts", (rule) => rateOf(rule) ?? muted("unlimited")],
  ["Use now", useOf],
  [
    "",
    (rule) =>
      may("operate") &&
      h(
        ".actions",
        button("Edit…", () => editRule(rule), { class: "small" }),
        button("Delete…", () => confirmDeletion(rule), { class: "small" }),
      ),
    "tools",
  ],
];

const COUNTERS = [
  ["Name", (counter) => toName(pathOf(counter))],
  ["Rule", (counter) => h("code", counter.rule_pattern)],
  ["Use now", (counter) => meter(counter.usage, counter.concurrency_limit, counter.num_waiters)],
  ["Queues held back", (counter) => number(counter.num_waiters), "number"],
];

function obstacleOf({ queue_is_paused, blocked_on, blocked_on_json, scheduled_at }) {
  if (queue_is_paused) return badge("warn", "Paused");
  if (blocked_on === "lock") return "the key of its object";
  if (!blocked_on) return scheduled_at ? ["a start ", moment(scheduled_at)] : muted("–");
  const what = blocked_on === "limit-key-rate" ? "the rate of " : "a slot of ";
  return [what, h("code", JSON.parse(blocked_on_json).blocked_rule)];
}

const toCalls = ({ id, scope, service_name }) =>
  to("invocations", { status: "unfinished", service: service_name, scope, queue: id });
const nameOf = (queue) => `${pathOf(queue)} → ${queue.lock_name ?? queue.service_name}`;

const QUEUES = [
  ["Queue", (queue) => link(toCalls(queue), nameOf(queue))],
  ["Waiting", (queue) => number(queue.num_inbox), "number"],
  ["Running", (queue) => number(queue.num_running), "number"],
  [
    "Suspended or paused",
    (queue) => number(queue.num_suspended + queue.num_paused),
    "number optional",
  ],
  ["Last start", ({ last_start_at: at }) => (at ? moment(at) : muted("–")), "number"],
  [
    "Waits for",
    (queue) => [
      obstacleOf(queue),
      queue.head_entry_id && h("small", link(toInvocation(queue.head_entry_id), "Next in line")),
    ],
  ],
  [
    "",
    (queue) =>
      may("operate") &&
      button(queue.queue_is_paused ? "Resume…" : "Pause…", () => confirmPause(queue), {
        class: "small",
      }),
    "tools",
  ],
];

function confirmPause(queue) {
  const verb = queue.queue_is_paused ? "Resume" : "Pause";
  const waiting = count(queue.num_inbox, "waiting call");
  openDialog({
    title: `${verb} the queue ${nameOf(queue)}`,
    verb,
    render: () =>
      h(
        "p",
        queue.queue_is_paused
          ? `The queue starts its ${waiting}, as fast as its limits allow.`
          : `The queue keeps its ${waiting}, and takes new ones. Calls that run continue.`,
      ),
    async act() {
      await request("POST", `vqueues/${queue.id}/${verb.toLowerCase()}`);
      toast(`${verb}d.`);
    },
  });
}
