// Creates, changes and deletes a rule. Each request names the version that the user saw.

import { Conflict, query, request, sql } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { number } from "../format.js";
import { checkbox, input, select, toast } from "../widgets.js";
import { ruleNote } from "./set_by_hand.js";

const PERIODS = ["second", "minute", "hour", "day"].map((period) => [period, period]);

export const rateOf = ({ rate_count, rate_per, rate_burst }) =>
  rate_count && [
    `${number(rate_count)} per ${rate_per}`,
    rate_burst > 1 && h("small", `bursts of ${number(rate_burst)}`),
  ];

/** Without a rule, it creates one. */
export function editRule(rule) {
  const form = formOf(rule);
  const amount = (label, name, placeholder, autofocus) =>
    input(label, form, name, { type: "number", min: 1, max: 2 ** 32 - 1, placeholder, autofocus });
  openDialog({
    title: rule ? `Edit the rule ${rule.pattern}` : "New rule",
    verb: "Save",
    render: () => [
      !rule && [
        input("Pattern", form, "pattern", {
          required: true,
          autofocus: true,
          placeholder: "stripe, stripe/* or */*/export",
        }),
        h(
          "p.muted",
          "A scope, and up to two levels of a limit key. * limits each name separately.",
        ),
      ],
      h(
        ".fields",
        amount("At a time", "concurrency", "Unlimited", !!rule),
        amount("Starts", "rate_count", "Unlimited"),
        select("Per", form, "rate_per", PERIODS, { disabled: !form.rate_count }),
        form.rate_count && amount("Burst", "rate_burst", "1"),
      ),
      input("Description", form, "description"),
      checkbox("Disabled", form, "disabled"),
      h("p.muted", effectOf(form)),
      rule && ruleNote(rule.pattern),
    ],
    async act() {
      const isWanted = (stored) => stored && textOf(formOf(stored)) === textOf(form);
      await request("PUT", "limits/rules", [bodyOf(form, rule)])
        .catch(unlessDone(form.pattern, isWanted))
        .catch(explain(rule));
      toast("Saved.");
    },
  });
}

function formOf(rule) {
  const form = { rate_per: "second" };
  for (const [name, value] of Object.entries(rule ?? {}))
    form[name] = typeof value === "number" ? String(value) : value;
  return form;
}

function effectOf({ disabled, concurrency, rate_count }) {
  if (disabled) return "A disabled rule counts as absent.";
  if (!concurrency && !rate_count) return "Without limits, a rule exempts a name from a wildcard.";
  return "A lower limit interrupts no call. To hold calls back, pause their queue.";
}

const bodyOf = ({ pattern, description, disabled, concurrency, ...form }, rule) => ({
  pattern,
  description: description || null,
  disabled: !!disabled,
  limits: {
    concurrency: concurrency ? Number(concurrency) : null,
    rate: form.rate_count
      ? { count: Number(form.rate_count), per: form.rate_per, burst: Number(form.rate_burst || 1) }
      : null,
  },
  precondition: rule
    ? { type: "matches", version: rule.version, description: rule.description ?? null }
    : { type: "does_not_exist" },
});

const textOf = (form) => JSON.stringify(bodyOf({ ...form, pattern: "" }));

/** After a lost answer, a request conflicts with its own change. */
const unlessDone = (pattern, isWanted) => async (error) => {
  if (!(error instanceof Conflict)) throw error;
  const name = pattern.trim().replace(/\/$/, ""); // as the node stores it
  const [stored] = await query(sql`select * from sys_rules where pattern = ${name}`);
  if (!isWanted(stored)) throw error;
};

/** The node's errors speak of the request, which the user has not seen. */
const explain = (isKnown) => (error) => {
  if (isKnown && error instanceof Conflict)
    throw new Error("The rule has changed since you began. Close this, and begin again.");
  error.message = error.message.replace(/^the request body .*?: | - at `\$.*/g, "");
  throw error;
};

export const confirmDeletion = ({ pattern, version }) =>
  openDialog({
    title: `Delete the rule ${pattern}`,
    verb: "Delete",
    isDangerous: true,
    render: () => [
      h("p", "The next most specific rule applies instead. Without one, all waiting calls start."),
      ruleNote(pattern),
    ],
    async act() {
      const body = [{ pattern, expected_version: version }];
      await request("POST", "limits/rules/bulk-delete", body)
        .catch(unlessDone(pattern, (stored) => !stored))
        .catch(explain(true));
      toast("Deleted.");
    },
  });
