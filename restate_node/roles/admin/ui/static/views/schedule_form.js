// Creates or changes a schedule, and shows its next runs while the user types.

import { filled, go, to, toSchedule } from "../address.js";
import { Conflict, request, Unreachable } from "../api.js";
import { h } from "../dom.js";
import { edited, jsonError, objectText, readable } from "../json.js";
import { example } from "../json_schema.js";
import { refresh } from "../poller.js";
import { may, serviceNamed, session } from "../session.js";
import {
  bound,
  failure,
  field,
  heading,
  input,
  loading,
  localZone,
  notice,
  select,
  submit,
  task,
  timeInput,
  toast,
} from "../widgets.js";
import { nextRunsCard, readNextRuns, targetOf, TIMING } from "./schedule.js";
import { CATCH_UPS, OVERLAPS, pathOf, readSchedule, unknownSchedule } from "./schedules.js";
import { scheduleNote } from "./set_by_hand.js";

const FIELDS = [...TIMING, "overlap", "catch_up", "scope", "limit_key"];
const KINDS = Object.entries({ cron: "Cron expression", every: "Interval" });

/** With a name, it changes that schedule. */
export function scheduleForm({ name }) {
  const back = name ? toSchedule(name) : to("schedules");
  let stored, form, before, upcoming;

  async function load() {
    if (form === undefined) {
      stored = name && (await readSchedule(name));
      form = name ? formOf(stored) : newForm();
      before = JSON.stringify(form);
    }
    if (!form) return;
    const timing = { ...definitionOf(form), name: form.name || "new" };
    upcoming = form[form.kind] ? await readNextRuns(timing) : null;
  }

  const saving = task(async () => {
    const mistake = form.body.trim() && jsonError(form.body);
    if (mistake) throw new Error(`Input: ${mistake}`);
    const body = form.body.trim() ? edited(form.body, stored?.body) : undefined;
    const wanted = scheduleText({ ...definitionOf(form), body });
    const saved = await (name ? replace(stored, wanted) : request("POST", "schedules", wanted));
    toast(name || saved.status === "active" ? "Saved." : `It exists already: ${saved.status}.`);
    forgetDraft();
    go(toSchedule(saved.name));
  });

  const forgetDraft = () => (before = JSON.stringify(form));
  const fields = () =>
    h(
      "form.card.body.stack",
      { onsubmit: saving.run, oninput: refresh },
      !name && input("Name", form, "name", { required: true, placeholder: "nightly-report" }),
      h(".fields", targetFields(form)),
      field(
        "Input, as JSON",
        h("textarea", { ...bound(form, "body"), rows: 4, placeholder: "None" }),
      ),
      h(".fields", timingFields(form)),
      h(
        ".fields",
        select("If the previous run has not ended", form, "overlap", Object.entries(OVERLAPS)),
        select("Of missed moments", form, "catch_up", Object.entries(CATCH_UPS)),
      ),
      h(
        "details",
        h("summary", "Start, end, jitter and scope"),
        h(
          ".stack",
          h(".fields", timeInput("Start", form, "start"), timeInput("End", form, "end")),
          h(
            ".fields",
            input("Jitter", form, "jitter", { placeholder: "None, or 30s" }),
            input("Scope", form, "scope", { placeholder: "None" }),
            input("Limit key", form, "limit_key", { placeholder: "None" }),
          ),
        ),
      ),
      failure(saving.error),
      saving.error instanceof Unreachable && h("p", "It may be saved. Saving again does no harm."),
      h(
        ".actions",
        submit(name ? "Save" : "Create", saving),
        h("a.button", { href: back, onclick: forgetDraft }, "Discard"),
      ),
    );

  function content() {
    if (!may("operate")) return notice("quiet", "You may not change schedules here.");
    if (!form) return form === null ? unknownSchedule(name) : loading();
    const none = upcoming ? "No moment lies in the future." : "Say when the schedule runs.";
    return h(".split.reverse", fields(), nextRunsCard(upcoming ?? { runs: [] }, none));
  }

  const title = name ? `Change ${name}` : "New schedule";
  const about = name ? "No run is lost or repeated" : "Each run is an ordinary invocation";
  const hasDraft = () => !!form && JSON.stringify(form) !== before;
  const render = () => [heading(title, about), scheduleNote(name), content()];
  return { title, load, render, hasDraft };
}

/** The JSON of a schedule, whose `body` is JSON text already. */
const scheduleText = (schedule) =>
  objectText(
    Object.entries(schedule)
      .filter(([, value]) => value !== undefined)
      .map(([name, value]) => [name, name === "body" ? value : JSON.stringify(value)]),
  );

/** The node accepts this if the schedule is still the `stored` one, or already the `wanted` one. */
async function replace(stored, wanted) {
  const change = objectText(Object.entries({ expected: scheduleText(stored), wanted }));
  return request("PUT", `internal/${pathOf(stored.name)}`, change).catch(async (error) => {
    const formText = (schedule) => JSON.stringify(formOf(schedule));
    if (error instanceof Conflict && formText(await readSchedule(stored.name)) !== formText(stored))
      throw new Error("Nothing was saved: the schedule has changed since you began. Reload.");
    throw error;
  });
}

function newForm() {
  const form = { kind: "cron", time_zone: localZone(), overlap: "skip", catch_up: "last" };
  return { ...form, service: "", handler: "", body: "" };
}

const formOf = (schedule) =>
  schedule && {
    ...Object.fromEntries(FIELDS.map((name) => [name, schedule[name] ?? ""])),
    ...targetOf(schedule),
    kind: schedule.cron ? "cron" : "every",
    body: schedule.body === undefined ? "" : readable(schedule.body),
  };

const isKeyed = ({ service, key }) =>
  (serviceNamed(service)?.ty ?? (key || "Service")) !== "Service";

function definitionOf(form) {
  const unused = form.kind === "cron" ? ["every"] : ["cron", "time_zone"];
  const names = FIELDS.filter((name) => !unused.includes(name));
  return {
    ...filled(Object.fromEntries(names.map((name) => [name, form[name]?.trim()]))),
    target: [form.service, ...(isKeyed(form) ? [form.key] : []), form.handler].join("/"),
  };
}

function targetFields(form) {
  const handlers = () => serviceNamed(form.service)?.handlers ?? [];
  const options = (chosen, known) =>
    [...new Set([chosen, ...known.map(({ name }) => name)])]
      .sort()
      .map((name) => [name, name || "Choose…"]);
  function suggestInput() {
    const schema = handlers().find(({ name }) => name === form.handler)?.input_json_schema;
    if (form.body && form.body !== form.example) return;
    form.body = form.example = schema ? JSON.stringify(example(schema), null, 2) : "";
  }
  function chooseHandler() {
    form.handler = handlers()[0]?.name ?? "";
    suggestInput();
  }
  const choice = (label, name, known, onchange) =>
    select(label, form, name, options(form[name], known), { required: true, onchange });
  return [
    choice("Service", "service", session.services, chooseHandler),
    isKeyed(form) && input("Key", form, "key", { required: true }),
    choice("Handler", "handler", handlers(), suggestInput),
  ];
}

const timingFields = (form) => [
  select("When", form, "kind", KINDS),
  form.kind === "cron"
    ? [
        input("Minute, hour, day, month, weekday", form, "cron", {
          required: true,
          placeholder: "30 6 * * MON-FRI",
        }),
        input("Time zone", form, "time_zone", { placeholder: "UTC" }),
      ]
    : input("Every", form, "every", { required: true, placeholder: "90s, 15m or 1h" }),
];
