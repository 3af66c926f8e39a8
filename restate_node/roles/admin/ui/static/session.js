// What all views share: the cluster map, the registered services, and the node's clock.

import { request } from "./api.js";
import { parseExactly } from "./json.js";

const SILENT_AFTER_MS = 5000;
const CLOCK_TOLERANCE_MS = 1000;
let clockOffsetMs = 0;

export const session = { cluster: null, version: null, services: [], deployments: [] };

/** The time of the node, which wrote all times that the web UI shows. */
export const now = () => Date.now() + clockOffsetMs;

/** Each control that changes something asks here. `what` is invoke, operate or admin. */
export const may = (what) => session.cluster.may.includes(what);
export const mayCall = (service) =>
  may("invoke") && (session.cluster.user?.services?.includes(service) ?? true);

export const serviceNamed = (name) => session.services.find((service) => service.name === name);
export const deploymentOf = (id) => session.deployments.find((known) => known.id === id);
export const addressOf = (deployment) => deployment.uri ?? deployment.arn;
/** The address of a deployment, or its id if it has been removed. */
export const deploymentName = (id) => (deploymentOf(id) ? addressOf(deploymentOf(id)) : id);

/** Reads the services only when they have changed, because there may be thousands. */
export async function loadSession() {
  const signal = AbortSignal.timeout(SILENT_AFTER_MS);
  const cluster = await request("POST", "ui/api/cluster", undefined, { signal });
  if (Math.abs(cluster.now_ms - now()) > CLOCK_TOLERANCE_MS) {
    clockOffsetMs = cluster.now_ms - Date.now();
  }
  if (["schema_version", "fingerprint"].some((name) => cluster[name] !== session.cluster?.[name])) {
    const answers = [
      request("GET", "version"),
      request("GET", "services", undefined, { parse: parseExactly }), // for defaults in schemas
      request("GET", "deployments"),
    ];
    const [version, { services }, { deployments }] = await Promise.all(answers);
    Object.assign(session, { version, services, deployments });
  }
  session.cluster = cluster;
}
