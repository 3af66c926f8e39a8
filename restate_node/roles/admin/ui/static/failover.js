// When the node is silent, the web UI says so, and opens the same view at another admin node.

import { remember } from "./address.js";
import { h } from "./dom.js";
import { session } from "./session.js";
import { moment, notice } from "./widgets.js";

const PROBE_TIMEOUT_MS = 3000;

const folderOf = (peer) => `${peer.replace(/\/$/, "")}/ui/`;
const viewAt = (peer) =>
  `${folderOf(peer)}?from=${encodeURIComponent(session.cluster.node)}${location.hash}`;

/** An image needs no CORS. Only a node of the same cluster serves this one. */
const probe = (peer) =>
  new Promise((resolve, reject) => {
    const src = `${folderOf(peer)}icon.svg?cluster=${session.cluster.fingerprint}&at=${Date.now()}`;
    Object.assign(new Image(), { onload: () => resolve(peer), onerror: reject, src });
    setTimeout(reject, PROBE_TIMEOUT_MS);
  });

export async function moveToPeer() {
  const probes = Object.values(session.cluster?.peers ?? {}).map(probe);
  const peer = await Promise.any(probes).catch(() => null);
  if (peer) location.replace(viewAt(peer));
}

export function silenceNotice() {
  const { node, now_ms, peers } = session.cluster;
  const link = ([name, peer]) => [" ", h("a", { href: viewAt(peer) }, `Continue at ${name}`)];
  return notice(
    "bad",
    h("strong", `${node} does not answer. `),
    "You see the state as of ",
    moment(now_ms),
    ". The page keeps trying.",
    Object.entries(peers).map(link),
  );
}

/** The node that the web UI has just left, if any. */
export function takeFormerNode() {
  const name = new URLSearchParams(location.search).get("from");
  if (name) remember(location.pathname + location.hash);
  return session.cluster.nodes.find((node) => node.name === name);
}
