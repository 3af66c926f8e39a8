// The cluster map: a row for each node with a square for each partition, and the logs.

import { h } from "../dom.js";
import { count, duration, number } from "../format.js";
import { problems } from "../problems.js";
import { session } from "../session.js";
import { badge, card, heading, muted, notice, table } from "../widgets.js";

const PARTS = { leader: "leads", follower: "follows", behind: "catches up", absent: "no replica" };

export function clusterView() {
  const about = () =>
    `As ${session.cluster.node} sees it · restate-node ${session.version.restate_node_version}`;
  return {
    title: "Cluster",
    render: () => [heading("Cluster", about()), problemNotices(), nodesCard(), partitionsCard()],
  };
}

export const problemNotices = (more) =>
  problems(session.cluster).map(({ tone, title, advice, command }) =>
    notice(
      tone,
      h("strong", title),
      h("p", advice),
      h("p.actions", more, command && muted("Details: ", h("code", command))),
    ),
  );

const byName = (a, b) => a.name.localeCompare(b.name, "en", { numeric: true });
const replicaOn = (node, { replicas }) => replicas.find((replica) => replica.node === node.id);

function square(node, partition) {
  const replica = replicaOn(node, partition);
  const following = replica?.active ? "follower" : "behind";
  const part = partition.leader === node.id ? "leader" : replica ? following : "absent";
  return h("span.square", { class: part, title: `Partition ${partition.id}: ${PARTS[part]}` });
}

function nodeHealth(node) {
  if (!node.alive) return badge("bad", "Silent");
  const notes = [
    `up ${duration(node.uptime_s * 1000)}`,
    node.roles.includes("worker") &&
      node.worker_state !== "active" &&
      `worker ${node.worker_state}`,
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
          muted(` N${node.id}`),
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

function partitionsCard() {
  const { nodes, partitions } = session.cluster;
  function name(id) {
    const node = nodes.find((known) => known.id === id);
    return node ? `${node.name}${node.alive ? "" : " (silent)"}` : `N${id} (removed)`;
  }
  const follower = ({ node, lag }) => name(node) + (lag ? ` (${number(lag)} behind)` : "");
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
