"""The check against the TypeScript SDK, which npm installs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.manual.pages import terminal
from tests.manual.test_typescript_page import node_js
from tests.ports import HOST, free_ports
from tests.process.node_processes import eventually, http
from tests.replay.orders import KINDS
from tests.web_ui import shop
from tests.web_ui.shop import WITHIN_S, send

SERVICE = """
import * as restate from "@restatedev/restate-sdk";

const [port, change] = process.argv.slice(2);

async function step(name, kind) {
  console.log("step", name);
  if (kind === "fails") throw new Error("the bank is down");
  if (kind === "runs") await new Promise(() => {});
  return { name };
}

async function run(ctx, kind) {
  const reserved = await ctx.run("reserve", () => step("reserve"));
  if (change === "field") reserved.warehouse.trim();
  ctx.set("reference", ctx.rand.uuidv4());
  if (change === "screen") await ctx.run("screen", () => step("screen"));
  await ctx.run("charge", () => step("charge", kind));
  await ctx.promise("approval");
}

const order = restate.workflow({ name: "Order", handlers: { run } });
restate.serve({ services: [order], port: Number(port) });
"""


@pytest.mark.process
@pytest.mark.slow
def test_the_trial_in_typescript(tmp_path: Path) -> None:
    """Goal: an added step breaks three orders, the same code none, and no step runs. How: one
    process for each version of the code.
    """
    ports = dict(zip(("old", "same", "screen", "field"), free_ports(4), strict=True))
    (tmp_path / "order.mjs").write_text(SERVICE, encoding="utf-8")
    variables = {"PATH": node_js(tmp_path / "programs")}
    with shop.cluster(tmp_path, 1) as [node], terminal(tmp_path, variables) as shell:
        assert shell.paste("npm install --silent @restatedev/restate-sdk; echo $?") == "0\n"
        for name, port in ports.items():
            shell.paste(f"node order.mjs {port} {name} > {name}.log 2>&1 &")

        def log(name: str) -> str:
            return shell.paste(f"cat {name}.log")

        eventually(lambda: all("listening" in log(name) for name in ports), WITHIN_S, "listening")
        shop.register(node, f"http://{HOST}:{ports['old']}")
        orders = sorted(send(node, f"Order/{kind}/run", kind) for kind in KINDS)

        def have_reached_charge() -> bool:
            journals = [http(f"{node.admin}/invocations/{one}/journal")[1] for one in orders]
            return all(b'"charge"' in one for one in journals) and b"Promise" in b"".join(journals)

        eventually(have_reached_charge, WITHIN_S, "the orders are open", [node])
        for name, expected in {
            "same": None,
            "screen": "the code issues Run 'screen'",
            "field": "the code raises an error",
        }.items():
            outcome = node.ctl("deployments", "check", f"http://{HOST}:{ports[name]}", "--json")
            found = json.loads(outcome.out)
            named = [(group["misfit"]["now"], sorted(group["ids"])) for group in found["misfits"]]
            assert named == ([(expected, orders)] if expected else []), found
            assert (outcome.code, found["fit"]) == ((1, 0) if expected else (0, 3))
            assert "\nstep " not in log(name)
