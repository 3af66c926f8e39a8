// The cluster map: nodes, partitions and logs.

import { h } from "../dom.js";
import { count, duration, number, size } from "../format.js";
import { findingNotice, isProblem } from "../problems.js";
import { session } from "../session.js";
import { badge, card, heading, muted, table } from "../widgets.js";

const PARTS = { leader: "leads", follower: "follows", behind: "catches up", absent: "no replica" };
const VOTES = { leader: "leads", votes: "voter", member: "voter", none: "does not vote" };
const voteOf = ({ vote, metadata_state: state }) => VOTES[vote ?? state] ?? state;
const ON_TOP_MAX = 3;

export function clusterView() {
  const about = () =>
    `As ${session.cluster.node} sees it · restate-node ${session.version.restate_node_version}`;
  return {
    title: "Cluster",
    render() {
      const { findings } = session.cluster.diagnosis;
      return [
        heading("Cluster", about()),
        findings.filter(isProblem).map(findingNotice),
        nodesCard(muted(session.cluster.backup?.text ?? "No backup is configured")),
        machinesCard(),
        partitionsCard(),
        findings.filter((finding) => !isProblem(finding)).map(findingNotice),
      ];
    },
  };
}

/** The worst findings, without notes. */
export function problemNotices(more) {
  const problems = session.cluster.diagnosis.findings.filter(isProblem);
  const others = problems.length - ON_TOP_MAX;
  return [
    problems.slice(0, ON_TOP_MAX).map(findingNotice),
    others > 0 && h("p.actions", muted(count(others, "more problem")), more),
  ];
}

const byName = (a, b) => a.name.localeCompare(b.name, "en", { numeric: true });
const replicaOn = (node, { replicas }) => replicas.find((replica) => replica.node === node.id);

function square(node, partition) {
  const replica = replicaOn(node, partition);
  const following = replica?.active ? "follower" : "behind";
  const part = partition.leader === node.id ? "leader" : replica ? following : "absent";
  return h("span.square", { class: part, title: `Partition ${partition.id}: ${PARTS[part]}` });
}

function nodeHealth(node) {
  if (!node.alive) return badge("bad", "Down");
  const notes = [
    `up ${duration(node.uptime_s * 1000)}`,
    node.roles.includes("worker") &&
      node.worker_state !== "active" &&
      `role worker ${node.worker_state}`,
    node.roles.includes("log-server") &&
      node.storage_state !== "read-write" &&
      `log server ${node.storage_state}`,
  ];
  return [
    node.disk_is_full ? badge("bad", "Disk full") : badge("good", "Alive"),
    h("small", notes.filter(Boolean).join(", ")),
  ];
}

export function nodesCard(aside) {
  const { nodes, partitions } = session.cluster;
  const lag = (node) => Math.max(0, ...partitions.map((one) => replicaOn(node, one)?.lag ?? 0));
  return card(
    "Nodes",
    aside,
    table(nodes.toSorted(byName), [
      [
        "Node",
        (node) => [
          h("strong", node.name),
          muted(` N${node.id}${node.location ? ` in ${node.location}` : ""}`),
          h("small", node.roles.join(" · ")),
        ],
      ],
      ["Health", nodeHealth],
      ["Leads", (node) => partitions.filter(({ leader }) => leader === node.id).length, "number"],
      ["Lag", (node) => (node.alive ? count(lag(node), "record") : "–"), "number"],
      [
        "Partitions",
        (node) =>
          h(
            ".squares",
            partitions.map((one) => square(node, one)),
          ),
        "wide",
      ],
    ]),
    h(
      "footer.actions.muted",
      Object.entries(PARTS).map(([part, text]) =>
        h("span.legend", h("span.square", { class: part }), text),
      ),
    ),
  );
}

function name(id) {
  const node = session.cluster.nodes.find((known) => known.id === id);
  return node ? `${node.name}${node.alive ? "" : " (down)"}` : `N${id} (removed)`;
}

function disk({ free_bytes, size_bytes }) {
  if (!size_bytes) return "–";
  const used = `${Math.round(100 * (1 - free_bytes / size_bytes))}\u00a0% of ${size(size_bytes)}`;
  return [`${size(free_bytes)} free`, h("small", `${used} used`)];
}

function links({ alive, broken_links }) {
  const broken = ({ to, through }) =>
    h(
      "div",
      badge(through === null ? "bad" : "warn", `Not to ${name(to)}`),
      h("small", through === null ? "no detour" : `detour through ${name(through)}`),
    );
  return alive ? (broken_links.length ? broken_links.map(broken) : "none broken") : "–";
}

function machinesCard() {
  const ofRole = (role, text) => (node) => (node.roles.includes(role) ? text(node) : "–");
  return card(
    "Roles, disks and links",
    null,
    table(session.cluster.nodes.toSorted(byName), [
      ["Node", (node) => [h("strong", node.name), h("small", node.address)]],
      ["Release", (node) => node.release],
      ["Metadata", ofRole("metadata-server", voteOf)],
      ["Log server", ofRole("log-server", (node) => node.storage_state)],
      ["Role worker", ofRole("worker", (node) => node.worker_state)],
      ["Disk", disk],
      ["Links", links],
    ]),
  );
}

function follower({ node, lag, transfer }) {
  if (!transfer) return name(node) + (lag ? ` (${number(lag)} behind)` : "");
  const { received_bytes, size_bytes, source } = transfer;
  const from = source ? name(source) : "the repository";
  return `${name(node)} (has ${size(received_bytes)} of ${size(size_bytes)} from ${from})`;
}

function partitionsCard() {
  const { partitions } = session.cluster;
  return card(
    "Partitions and their logs",
    null,
    table(partitions, [
      ["Partition", ({ id }) => h("strong", `P${id}`)],
      ["Leader", ({ leader }) => (leader === null ? badge("bad", "None") : name(leader))],
      [
        "Followers",
        ({ leader, replicas }) =>
          replicas
            .filter(({ node }) => node !== leader)
            .map(follower)
            .join(", ") || "–",
      ],
      ["Last record", ({ last_lsn }) => number(last_lsn), "number"],
      ["Snapshot to", ({ snapshot_lsn }) => (snapshot_lsn ? number(snapshot_lsn) : "–"), "number"],
      ["Sequencer", ({ log }) => (log ? name(log.sequencer) : "–")],
      ["Nodeset", ({ log }) => log?.nodeset.map(name).join(", ") ?? "–"],
      [
        "Replication",
        ({ log }) =>
          log && [h("code", log.replication), " ", !log.writable && badge("bad", "No quorum")],
      ],
    ]),
  );
}
