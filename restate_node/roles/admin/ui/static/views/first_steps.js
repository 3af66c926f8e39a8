// What a new cluster shows instead of empty tables: start a service, register it, call it.

import { go, keepInHistory, to, toService } from "../address.js";
import { h } from "../dom.js";
import { may, session } from "../session.js";
import { card, input, mark, snippet } from "../widgets.js";

const SERVICE = `pip install restate-sdk hypercorn
cat > greeter.py <<'END'
import restate

greeter = restate.Service("Greeter")

@greeter.handler()
async def greet(ctx: restate.Context, name: str) -> str:
    return f"Hello {name}"

app = restate.app([greeter])
END
python -m hypercorn --bind localhost:9080 greeter:app`;

const form = { address: "http://localhost:9080" };

export function firstSteps() {
  const [service] = session.services;
  const step = (place, title, isDone, ...content) =>
    h(
      "li",
      h("span.place", isDone ? mark("good") : place),
      h(".stack", h("h3", title, isDone && ": done"), !isDone && content),
    );
  function register() {
    go(to("register", form));
    keepInHistory({ isTyped: true });
  }
  return card(
    "First steps",
    null,
    h(
      "ol.first-steps",
      step(
        1,
        "Start a service",
        service,
        h("p.muted", "Use any Restate SDK, or paste this into a terminal."),
        snippet(SERVICE),
      ),
      step(
        2,
        "Register it",
        service,
        h(
          "form.fields",
          { onsubmit: register },
          input("Address of the service", form, "address", { required: true }),
          h("button.primary", { disabled: !may("admin") }, "Check"),
        ),
      ),
      step(
        3,
        "Call a handler",
        false,
        service
          ? h("p", h("a.button.primary", { href: toService(service.name) }, `Call ${service.name}`))
          : h("p.muted", "Each handler gets a form, and a curl command to copy."),
      ),
    ),
  );
}
