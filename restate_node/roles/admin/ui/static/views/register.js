// Registers a deployment. A dry run first shows what the node finds, and what would change.

import { go, to, toService } from "../address.js";
import { request } from "../api.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { deploymentOf, loadSession, may, serviceNamed } from "../session.js";
import {
  badge,
  bound,
  button,
  card,
  checkbox,
  failure,
  field,
  heading,
  input,
  link,
  notice,
  submit,
  table,
  tag,
  task,
  toast,
} from "../widgets.js";
import { kindOf } from "./services.js";

export function registerView({ address = "" }) {
  const form = { address, headers: "" };
  let checked = null;

  const checking = task(async () => {
    checked = registering.error = null;
    const [typed, body] = [JSON.stringify(form), bodyOf(form)];
    const dryRun = () => request("POST", "deployments", { ...body, dry_run: true });
    let found = await dryRun();
    // For a known address the node repeats what it has, and says what differs.
    const { differences } = found;
    body.force = !!deploymentOf(found.id);
    if (body.force) found = await dryRun();
    checked = { typed, body, differences, services: found.services };
  });

  const registering = task(async () => {
    const { services } = await request("POST", "deployments", checked.body);
    const isOneNew = services.length === 1 && services[0].revision === 1;
    await loadSession();
    toast(`Registered ${services.map(({ name }) => name).join(", ")}.`);
    go(isOneNew ? toService(services[0].name) : to("services"));
  });

  // A link from elsewhere only fills the field. It must not make the node call an address.
  if (history.state?.isTyped) checking.run();

  const fields = () =>
    h(
      "form.card.body.stack",
      { onsubmit: checking.run },
      h(
        ".fields",
        input("Address of the service", form, "address", {
          required: true,
          placeholder: "http://localhost:9080, or the ARN of a Lambda function",
        }),
        submit("Check", checking),
      ),
      h(
        "details",
        h("summary", "Options"),
        h(
          ".stack",
          checkbox("The service speaks only HTTP/1.1", form, "use_http_11"),
          checkbox("Allow breaking changes, such as removed handlers", form, "breaking"),
          form.address.startsWith("arn:") && input("Role to assume", form, "role"),
          field(
            "Headers for each request, one per line",
            h("textarea", { ...bound(form, "headers"), placeholder: "name: value" }),
          ),
        ),
      ),
      failure(checking.error),
      checking.error &&
        h(
          "p.muted",
          "Make sure that the service runs and listens there, then check again. ",
          "The node calls this address, not your browser. In a container, localhost is the container.",
        ),
    );

  const preview = ({ body, differences, services }) =>
    card(
      `Found ${count(services.length, "service")}`,
      "Nothing has changed yet",
      table(services, COLUMNS),
      h(
        "footer.stack",
        body.force
          ? notice(
              "warn",
              h("p", "This address is registered already. Nothing changes until you overwrite it."),
              differences && h("p", `What differs: ${differences.join("; ")}.`),
              h(
                "p",
                "Overwriting can break invocations that run on it: ",
                link(to("check", { address: body.uri ?? body.arn }), "find out which"),
              ),
            )
          : h(
              "p",
              "New calls go to this deployment. Invocations that have begun stay where they are.",
            ),
        failure(registering.error),
        h(
          "p",
          button(body.force ? "Overwrite" : "Register", registering.run, {
            class: "primary",
            disabled: registering.isRunning,
          }),
        ),
      ),
    );

  const render = () => [
    heading("Register a deployment", "A deployment is a running process with your services"),
    may("admin") ? fields() : notice("quiet", "You may not register deployments here."),
    checked?.typed === JSON.stringify(form) && preview(checked),
  ];
  return { title: "Register", render, hasDraft: () => form.headers !== "" };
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
      return found.slice(1);
    });
  const additional_headers = Object.fromEntries(pairs);
  return { ...placeOf(form), use_http_11, breaking, additional_headers };
}

function handlerChanges(service) {
  const names = ({ handlers }) => handlers.map(({ name }) => name);
  const [before, after] = [names(serviceNamed(service.name) ?? service), names(service)];
  return h(
    ".actions",
    after.map((name) => (before.includes(name) ? tag(name) : badge("good", `${name}: new`))),
    before.map((name) => !after.includes(name) && badge("bad", `${name}: removed`)),
  );
}

const COLUMNS = [
  ["Service", ({ name }) => h("strong", name)],
  ["Kind", kindOf],
  [
    "Revision",
    ({ name, revision }) =>
      serviceNamed(name) ? `${serviceNamed(name).revision} → ${revision}` : badge("good", "New"),
  ],
  ["Handlers", handlerChanges, "wide"],
];
