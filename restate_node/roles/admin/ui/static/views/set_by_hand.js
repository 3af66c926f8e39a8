// The values that an operator has set instead of the code's, and the way back to those.

import { toService } from "../address.js";
import { request } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { may, session } from "../session.js";
import { button, card, link, muted, table, toast } from "../widgets.js";

const DECLARATION = "restate-node.declaration";
const SCOPE_CHARACTERS_MAX = 36;

const settingsOf = (service) =>
  Object.entries(service.set_by_hand ?? {}).map(([name, values]) => ({
    service: service.name,
    name,
    task: name.includes(".") ? name.slice(0, name.lastIndexOf(".")) : null,
    isLimit: /\.(concurrency|rate)$/.test(name),
    ...values,
  }));

const shown = (value, { task }) => (value ? h("code", value) : muted(task ? "none" : "the default"));

/** Lists the settings for which `isListed` holds. Nothing if there is none. */
export function setByHand(isListed) {
  const settings = session.services.flatMap(settingsOf).filter(isListed);
  return (
    settings.length > 0 &&
    card(
      "Set by hand",
      "Each stays until the code declares another value",
      table(settings, COLUMNS, ({ service, name }) => `${service}/${name}`),
    )
  );
}

const COLUMNS = [
  ["Setting", ({ service, name }) => [name, h("small", link(toService(service), service))]],
  ["By hand", (one) => shown(one.value, one)],
  ["In the code", (one) => shown(one.declared, one)],
  [
    "",
    (one) =>
      may(one.task ? "operate" : "admin") &&
      button("Reset…", () => confirmReset(one), { class: "small" }),
    "tools",
  ],
];

function confirmReset(setting) {
  const { service, name, value, declared } = setting;
  openDialog({
    title: `Reset ${name} of ${service}`,
    verb: "Reset",
    render: () => [
      h("p", "It changes from ", shown(value, setting), " to ", shown(declared, setting), "."),
      name === "public" && declared !== "false" && h("p", "Clients can then call the service."),
    ],
    async act() {
      const [ofService, ofName] = [service, name].map(encodeURIComponent);
      await request("DELETE", `services/${ofService}/settings/${ofName}`);
      toast("Reset.");
    },
  });
}

/** A note for the change of a rule or a schedule, if a task declares it. */
function declaredNote(field, isMeant) {
  for (const service of session.services)
    for (const { name, metadata } of service.handlers)
      if (metadata?.[DECLARATION]?.includes(`"${field}"`) && isMeant(`${service.name}.${name}`))
        return h(
          "p",
          `The task ${service.name}/${name} declares this. `,
          "Your change stays until its code declares another value, or you reset it.",
        );
  return null;
}

/** The node shortens a long scope, and ends it with a digest. */
const isScopeOf = (pattern, task) =>
  task.length > SCOPE_CHARACTERS_MAX
    ? pattern.length === SCOPE_CHARACTERS_MAX && task.startsWith(pattern.replace(/-\w{8}$/, ""))
    : pattern === task;

export const ruleNote = (pattern) => declaredNote("limits", (task) => isScopeOf(pattern, task));
export const scheduleNote = (name) => declaredNote("cron", (task) => name === `tasks.${task}`);
