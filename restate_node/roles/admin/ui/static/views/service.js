// One service: its handlers with their types, a form that calls one of them, and its options.

import { to, toService } from "../address.js";
import { h } from "../dom.js";
import { deploymentName, deploymentOf, serviceNamed, session } from "../session.js";
import { card, empty, facts, heading, link, tag } from "../widgets.js";
import { callForm } from "./call_form.js";
import { hasWorkers, kindOf } from "./services.js";
import { setByHand } from "./set_by_hand.js";

const ON_FAILURE = "on-failure";

export function serviceView(name, parameters) {
  const form = callForm();

  function render() {
    const service = serviceNamed(name);
    if (!service)
      return empty(`No service is named ${name}`, link(to("services"), "Show all services"));
    const { handlers, revision, documentation } = service;
    const wanted = parameters.handler ?? handlers[0]?.name;
    const chosen = handlers.find((one) => one.name === wanted);
    const item = (handler) =>
      h(
        "li.row",
        h(
          "a",
          { href: toService(name, handler.name), "aria-current": handler === chosen && "true" },
          h("strong", handler.name),
          handler.ty && tag(handler.ty.toLowerCase()),
          h("small", `${handler.input_description} → ${handler.output_description}`),
        ),
      );
    return [
      heading(
        name,
        [`${kindOf(service)} · revision ${revision}`, documentation && ` · ${documentation}`],
        h("a.button", { href: to("invocations", { service: name }) }, "Invocations"),
        service.ty !== "Service" &&
          h("a.button", { href: to("state", { service: name }) }, "State"),
      ),
      h(
        ".split",
        card("Handlers", null, h("ul.menu", handlers.map(item))),
        h(
          ".stack",
          chosen
            ? form.render(service, chosen)
            : h(".card", empty(`${name} has no handler ${wanted ?? ""}`)),
          card("Options of the service", null, h(".body", options(service))),
          setByHand((one) => one.service === name),
        ),
      ),
    ];
  }

  return { title: name, render, load: form.load, hasDraft: form.hasDraft };
}

/** The hook of the service, and those of handlers that name their own. */
function hooks({ metadata, handlers }) {
  const own = handlers.filter((handler) => handler.metadata?.[ON_FAILURE] !== undefined);
  return [
    (metadata?.[ON_FAILURE] ?? session.cluster.default_hook) || "None",
    own.map((one) => h("div", `${one.name}: ${one.metadata[ON_FAILURE] || "none"}`)),
  ];
}

function options(service) {
  const { initial_interval, max_interval, max_attempts, on_max_attempts } = service.retry_policy;
  return facts({
    Deployment: deploymentName(service.deployment_id),
    Access: service.public ? "Public" : "Only other services",
    "Between attempts": `${initial_interval} to ${max_interval}`,
    Attempts: max_attempts ? `${max_attempts}, then ${on_max_attempts.toLowerCase()}` : "Unlimited",
    "Hook for failures": hooks(service),
    "Journal retention": service.journal_retention,
    "Idempotency retention": service.idempotency_retention,
    "Workflow retention": service.workflow_completion_retention,
    "Inactivity timeout": service.inactivity_timeout,
    "Abort timeout": service.abort_timeout,
    ...(hasWorkers(deploymentOf(service.deployment_id) ?? {}) && {
      "Step timeout": "1h under embedded and connect, or the sum of these two if you have set one",
    }),
  });
}
