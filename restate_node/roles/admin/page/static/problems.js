// What is wrong with the cluster: what happened, what it means, and what an operator can do.

import { count, duration } from "./format.js";

/** Returns [{tone, title, advice, command}]. */
export const problems = (cluster) =>
  [
    ...cluster.nodes.flatMap((node) => ofNode(node, cluster)),
    ofMetadata(cluster),
    ...ofPartitions(cluster),
  ].filter(Boolean);

/** The tone and the text of the whole cluster. */
export function health(cluster) {
  const tones = problems(cluster).map(({ tone }) => tone);
  if (!tones.length) return ["good", "Cluster healthy"];
  return [tones.includes("bad") ? "bad" : "warn", count(tones.length, "problem")];
}

function ofNode(node, { now_ms }) {
  const silence = node.last_seen_ms ? ` for ${duration(now_ms - node.last_seen_ms)}` : "";
  return [
    !node.alive && {
      tone: "warn",
      title: `${node.name} has been silent${silence}`,
      advice: `Start it again, or check the network to ${node.address}`,
      command: "restatectl status",
    },
    node.disk_is_full && {
      tone: "bad",
      title: `The disk of ${node.name} is full`,
      advice: "The node takes no new work. It continues by itself when you free some space.",
    },
    node.clock_ahead_ms && {
      tone: "warn",
      title: `The clock of ${node.name} is off by ${duration(Math.abs(node.clock_ahead_ms))}`,
      advice: "Check the time synchronization of its machine.",
    },
    ...(node.broken_links ?? []).map(({ to, through }) => ({
      tone: through === null ? "bad" : "warn",
      title: `${node.name} cannot reach N${to}`,
      advice:
        through === null
          ? "No other node can pass on its calls. Check the network between them."
          : `Its calls go through N${through}. Check the network between them.`,
      command: "restatectl status",
    })),
    node.storage_state === "data-loss" && {
      tone: "bad",
      title: `The log server of ${node.name} has lost its data`,
      advice: "Its records lack a copy. Start it with log-server.repair-after-data-loss = true.",
    },
  ];
}

function ofMetadata({ nodes }) {
  const members = nodes.filter(
    (node) => node.roles.includes("metadata-server") && node.metadata_state === "member",
  );
  const alive = members.filter((node) => node.alive).length;
  if (!members.length || alive * 2 > members.length) return null;
  return {
    tone: "bad",
    title: `The metadata servers have no majority: ${alive} of ${members.length} answer`,
    advice: "Leaders cannot change, and registrations fail. Start the silent nodes.",
  };
}

function ofPartitions({ partitions, replicas_wanted }) {
  const check = (test, tone, what, advice, command) => {
    const found = partitions.filter(test).length;
    return found && { tone, title: `${count(found, "partition")} ${what}`, advice, command };
  };
  const active = ({ replicas }) => replicas.filter((replica) => replica.active).length;
  return [
    check(
      ({ leader }) => leader === null,
      "bad",
      "without a leader",
      "Their invocations wait until a worker takes over. If that lasts, start the silent workers.",
      "restatectl partitions list",
    ),
    check(
      ({ log }) => log && !log.writable,
      "bad",
      "with too few log servers",
      "Their logs accept no records. Start the silent log servers, or add one.",
      "restatectl logs list",
    ),
    check(
      (partition) => partition.leader !== null && active(partition) < replicas_wanted,
      "warn",
      `with fewer than ${count(replicas_wanted, "current replica")}`,
      "The next failover takes longer. Wait for replicas that catch up, or add a worker.",
      "restatectl partitions list",
    ),
  ];
}
