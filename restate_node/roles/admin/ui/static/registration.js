// What the registration of a deployment would change, from dry runs at the node.

import { query, request, sql } from "./api.js";
import { deploymentOf, loadSession, serviceNamed } from "./session.js";

export const readDeployment = (id) => request("GET", `deployments/${id}`);

/** What a registration would do. `kept` has a flag for each header that only `known` has. */
export async function dryRun(form) {
  const ask = (body) => request("POST", "deployments", { ...body, dry_run: true });
  const typed = bodyOf(form);
  const [first] = await Promise.all([ask(typed), loadSession()]);
  // For a known address, the node repeats what it has.
  const known = deploymentOf(first.id) && (await readDeployment(first.id));
  const body = known ? overwriting(known, typed) : typed;
  const { differences } = known ? await ask({ ...body, force: false }) : first;
  const { services, changed_settings } = known ? await ask(body) : first;
  // The node takes `force` as leave to change a kind, too.
  const changed = services.find(({ name, ty }) => (serviceNamed(name)?.ty ?? ty) !== ty);
  if (changed && !form.breaking)
    throw new Error(
      `${changed.name} would change its kind. Rename it, or allow that under Options.`,
    );
  const names = Object.keys(body.additional_headers);
  const inherited = names.filter((name) => !Object.hasOwn(typed.additional_headers, name));
  const kept = Object.fromEntries(inherited.map((name) => [name, true]));
  return {
    known,
    body,
    differences,
    changedSettings: changed_settings ?? [],
    services,
    kept,
    stranded: await readStranded(services, known),
  };
}

/** The node replaces a deployment whole, so the request repeats what the user has not typed. */
const overwriting = (known, typed) => ({
  ...typed,
  force: true,
  metadata: known.metadata,
  use_http_11: typed.use_http_11 || known.http_version === "HTTP/1.1",
  assume_role_arn: typed.assume_role_arn ?? known.assume_role_arn,
  additional_headers: { ...known.additional_headers, ...typed.additional_headers },
});

/** Each handler that goes away, with the `amount` of invocations that would still need it. */
async function readStranded(services, known) {
  const stranded = [];
  for (const service of services)
    for (const handler of removedHandlers(service)) {
      const [{ amount }] = await query(sql`select count(*) as amount from sys_invocation
        where target_service_name = ${service.name} and target_handler_name = ${handler}
        and status <> 'completed' and coalesce(pinned_deployment_id, '') in ${["", known?.id ?? ""]}`);
      stranded.push({ target: `${service.name}/${handler}`, amount });
    }
  return stranded;
}

/** The fields of a request that say where the code is. */
export function placeOf({ address, role }) {
  const text = address.trim();
  return text.startsWith("arn:")
    ? { arn: text, assume_role_arn: role || null }
    : { uri: text.includes("://") ? text : `http://${text}` };
}

function bodyOf({ headers, use_http_11, breaking, ...form }) {
  const pairs = headers
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const found = line.trim().match(/^([^:\s]+)\s*:\s*(.*)/);
      if (!found) throw new Error("Write each header as name: value.");
      return [found[1].toLowerCase(), found[2]];
    });
  const additional_headers = Object.fromEntries(pairs);
  return { ...placeOf(form), use_http_11, breaking, additional_headers };
}

export const handlerNames = ({ handlers }) => handlers.map(({ name }) => name);
export const formerHandlers = (service) => handlerNames(serviceNamed(service.name) ?? service);
export const removedHandlers = (service) =>
  formerHandlers(service).filter((name) => !handlerNames(service).includes(name));
