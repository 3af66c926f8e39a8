// Registers a deployment. A dry run first shows what the node finds, and what would change.

import { go, to, toService } from "../address.js";
import { request, Unreachable } from "../api.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import {
  dryRun,
  formerHandlers,
  handlerNames,
  readDeployment,
  removedHandlers,
} from "../registration.js";
import { loadSession, may, serviceNamed } from "../session.js";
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
    checked = { typed: JSON.stringify(form), ...(await dryRun(form)) };
  });

  const registering = task(async () => {
    const { known, body, kept } = checked;
    if (known && JSON.stringify(await readDeployment(known.id)) !== JSON.stringify(known))
      throw new Error("Nothing was changed: the deployment has changed since your check.");
    const headers = Object.entries(body.additional_headers).filter(
      ([name]) => kept[name] !== false,
    );
    const wanted = { ...body, additional_headers: Object.fromEntries(headers) };
    const { services, message } = await request("POST", "deployments", wanted);
    if (message) throw new Error("Nothing was changed: the address is registered by now.");
    const isOneNew = services.length === 1 && services[0].revision === 1;
    await loadSession();
    toast(`Registered ${services.map(({ name }) => name).join(", ")}.`);
    form.headers = "";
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
          checkbox(
            "Allow a service to change its kind, such as to a virtual object",
            form,
            "breaking",
          ),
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

  const preview = ({ known, body, differences, changedSettings, services, kept, stranded }) =>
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
        Object.keys(kept).map((name) => checkbox(`Keep the header ${name}`, kept, name)),
        known?.http_version === "HTTP/1.1" && checkbox("Keep HTTP/1.1", body, "use_http_11"),
        changedSettings.map((change) => notice("warn", `${change}.`)),
        stranded.map(strandedNotice),
        failure(registering.error),
        registering.error instanceof Unreachable && h("p", "It may be registered. Check again."),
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

const strandedNotice = ({ target, amount }) =>
  notice(
    amount ? "bad" : "warn",
    `${target} is removed. Its new calls and the runs of its schedules will fail`,
    amount ? `, and so will ${count(amount, "waiting invocation")}.` : ".",
  );

function handlerChanges(service) {
  const before = formerHandlers(service);
  return h(
    ".actions",
    handlerNames(service).map((name) =>
      before.includes(name) ? tag(name) : badge("good", `${name}: new`),
    ),
    removedHandlers(service).map((name) => badge("bad", `${name}: removed`)),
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
