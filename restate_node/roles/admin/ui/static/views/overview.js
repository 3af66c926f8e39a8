// The first view: what needs attention, what the services do, and the cluster map.

import { to, toInvocation, toService } from "../address.js";
import { inTurn, request } from "../api.js";
import { h } from "../dom.js";
import { count, duration, firstLine, number, sum } from "../format.js";
import { deploymentOf, now, serviceNamed, session } from "../session.js";
import { statusBadge } from "../status.js";
import { card, heading, link, moment, muted, notice, shortList, table, toast } from "../widgets.js";
import { nodesCard, problemNotices } from "./cluster.js";
import { firstSteps } from "./first_steps.js";
import { GROUPS } from "./invocations.js";

const FAILURES_MAX = 8;
const SERVICES_MAX = 50;

export function overview() {
  const announced = new Set();
  const listed = shortList(FAILURES_MAX);
  let activity = null;

  async function load() {
    if (!session.services.length) return;
    const isFirst = !activity;
    activity = await inTurn(() => request("POST", "ui/api/activity"));
    for (const { service, handler, message } of activity.failures) {
      const target = `${service}/${handler}`;
      if (!isFirst && message && !announced.has(target)) toast(`${target} fails: ${message}`);
      announced.add(target);
    }
  }

  function render() {
    const { cluster, services } = session;
    const isNew = !services.length || activity?.counts.length === 0;
    const sizes = [
      count(services.length, "service"),
      count(cluster.nodes.length, "node"),
      count(cluster.partitions.length, "partition"),
    ];
    return [
      heading("Overview", sizes.join(" · ")),
      problemNotices(link(to("cluster"), "Show all")),
      isNew
        ? firstSteps()
        : [tiles(activity), activity && failures(activity, listed), servicesCard(activity)],
      nodesCard(link(to("cluster"), "Partitions and logs")),
    ];
  }

  return { title: "Overview", load, render };
}

function counted(activity, group, service) {
  const matches = (row) =>
    GROUPS[group].includes(row.status) && (!service || row.service === service);
  return sum((activity?.counts ?? []).filter(matches).map((row) => row.count));
}

const period = (activity) => `last ${activity ? duration(activity.traffic.window_ms) : "minutes"}`;
const perMinute = ({ completed }, { traffic }) =>
  number((sum(completed) * 60_000) / traffic.window_ms);
const latency = (ms) => (ms == null ? "–" : duration(ms));

function tiles(activity) {
  const all = activity?.traffic.all;
  const tile = (status, title, value, note, tone) =>
    h(
      "a.card.tile",
      { href: to("invocations", { status }), class: tone },
      muted(title),
      h("strong", activity ? value : "–"),
      h("small", note),
    );
  const group = (name, title, note, tone) =>
    tile(name, title, number(counted(activity, name)), note, counted(activity, name) && tone);
  return h(
    ".tiles",
    group("running", "Running", "in a handler now"),
    group("waiting", "Waiting", `for ${activity?.throttle ?? "a turn, key, call or time"}`),
    group("retrying", "Retrying", "after a failure", "warn"),
    group("paused", "Paused", "until you resume", "bad"),
    tile("completed", "Completed / min", all && perMinute(all, activity), period(activity)),
    tile("completed", "Median latency", latency(all?.p50_ms), `p99 ${latency(all?.p99_ms)}`),
  );
}

function failures(activity, listed) {
  const { failures, traffic } = activity;
  const { completed, failed, stopped } = traffic.all;
  const apart =
    stopped > 0 &&
    link(to("invocations", { status: "stopped" }), `${number(stopped)} killed or cancelled`);
  const succeeded = count(sum(completed) - sum(failed) - stopped, "invocation");
  const allWell = `Nothing fails. ${succeeded} succeeded in the ${period(activity)}. `;
  if (!failures.length) return notice("good", allWell, apart);
  return card(
    "Needs attention",
    null,
    listed(failures, (groups) => table(groups, FAILURE_COLUMNS)),
    failures.some((group) => group.at_least) && cutNote(),
  );
}

const FAILURE_COLUMNS = [
  [
    "Failure",
    (group) => [
      link(addressOf(group), `${group.service}/${group.handler}`),
      h("code.line", firstLine(group.message ?? "Paused by an operator")),
    ],
  ],
  ["Status", ({ status }) => statusBadge({ status: status === "completed" ? "failed" : status })],
  ["Deployment", revisionOf],
  ["Invocations", (one) => `${one.at_least ? "at least " : ""}${number(one.count)}`, "number"],
];

function cutNote() {
  const list = (status) => link(to("invocations", { status }), status);
  return h(
    "footer.muted",
    "These are only the newest failures, so other kinds may be missing. Show all that are ",
    [list("retrying"), ", ", list("paused"), " or ", list("failed"), "."],
  );
}

function addressOf({ id, count, at_least, service, handler, status, search }) {
  if (count === 1 && !at_least) return toInvocation(id);
  const filter = { "backing-off": "retrying", completed: "failed" }[status] ?? status;
  return to("invocations", { service, handler, status: filter, text: search });
}

function revisionOf({ service, deployment: id }) {
  const deployment = deploymentOf(id);
  const revision = deployment?.services.find(({ name }) => name === service)?.revision;
  if (!revision) return muted("–");
  const isLatest = serviceNamed(service)?.deployment_id === id;
  return [
    `Revision ${revision}`,
    h("small", isLatest ? ["newest, registered ", moment(deployment.created_at)] : "replaced"),
  ];
}

function servicesCard(activity) {
  const rows = session.services.map((service) => ({
    ...service,
    isStuck: ["retrying", "paused"].some((group) => counted(activity, group, service.name)),
    traffic: activity?.traffic.services.find((row) => row.service === service.name),
  }));
  // Rows keep their order, unless that would hide a service that fails.
  if (rows.length > SERVICES_MAX) rows.sort((a, b) => b.isStuck - a.isStuck);
  const amount = (value, service, status) =>
    value ? link(to("invocations", { service, status }), number(value)) : muted(activity ? 0 : "–");
  const column = (title, group) => [
    title,
    ({ name }) => amount(counted(activity, group, name), name, group),
    "number",
  ];
  return card(
    "Services",
    link(to("services"), `All ${number(rows.length)}`),
    table(
      rows.slice(0, SERVICES_MAX),
      [
        [
          "Service",
          ({ name, revision }) => [link(toService(name), name), muted(` rev.\u00a0${revision}`)],
        ],
        column("Running", "running"),
        column("Waiting", "waiting"),
        column("Retrying", "retrying"),
        column("Paused", "paused"),
        [
          "Failed",
          ({ name, traffic }) => amount(sum(traffic?.failed ?? []), name, "failed"),
          "number",
        ],
        ["Per min", ({ traffic }) => (traffic ? perMinute(traffic, activity) : "–"), "number"],
        ["Median", ({ traffic }) => latency(traffic?.p50_ms), "number"],
        ["p99", ({ traffic }) => latency(traffic?.p99_ms), "number"],
        [`Completed, ${period(activity)}`, (row) => row.traffic && chart(row, activity), "wide"],
      ],
      ({ name }) => name,
    ),
  );
}

/** Completions over time. Failures are red, and a line marks the newest deployment. */
function chart({ traffic: { completed, failed }, deployment_id }, activity) {
  const height = (part, whole) => ({ style: { height: `${(100 * part) / (whole || 1)}%` } });
  const age =
    (now() - Date.parse(deploymentOf(deployment_id)?.created_at)) / activity.traffic.window_ms;
  const title = `${sum(completed)} completed, ${sum(failed)} of them failed`;
  return h(
    ".chart",
    { role: "img", title },
    completed.map((value, at) =>
      h("span", height(value, Math.max(...completed)), h("span", height(failed[at], value))),
    ),
    age < 1 && h("i", { title: "Deployed", style: { right: `${100 * age}%` } }),
  );
}
