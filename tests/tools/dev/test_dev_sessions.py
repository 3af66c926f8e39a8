"""`restate-node dev` as a developer uses it: real processes, saved files, and curl."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import httpx2
import pytest

from tests.manual.test_typescript_page import node_js
from tests.ports import HOST, free_ports
from tests.process.node_processes import READY_WITHIN_S, http, run
from tests.tools.dev.running_command import RunningCommand, running

pytestmark = pytest.mark.process

DEV = ("restate-node", "dev")
SHOP = """
import restate
from datetime import timedelta

HOUR = timedelta(hours=1)
policy = restate.InvocationRetryPolicy(initial_interval=HOUR, max_interval=HOUR)
cart = restate.VirtualObject("Cart", invocation_retry_policy=policy)

@cart.handler()
async def add(ctx: restate.ObjectContext, amount: int) -> int:
    total = (await ctx.get("total") or 0) + amount
    ctx.set("total", total)
    return total

app = restate.app([cart])
"""
PAY = """
@cart.handler()
async def pay(ctx: restate.ObjectContext) -> int:
    return 6 // 0
"""
STEPS = """
@cart.handler()
async def retried(ctx: restate.ObjectContext) -> None:
    await ctx.run_typed("divide", lambda: 7 // 0)

@cart.handler()
async def final(ctx: restate.ObjectContext) -> None:
    await ctx.run_typed("divide", lambda: 8 // 0, restate.RunOptions(max_attempts=1))
"""
ORDER = """
order = restate.Workflow("Order")

@order.main()
async def run(ctx: restate.WorkflowContext) -> str:
    await ctx.run_typed("reserve", lambda: print("reserved"))
    return await ctx.promise("answer").value()

@order.handler()
async def answer(ctx: restate.WorkflowSharedContext, text: str) -> None:
    await ctx.promise("answer").resolve(text)

app = restate.app([order])
"""
GREETER = """
import * as restate from "@restatedev/restate-sdk";

const handlers = { greet: async (ctx: restate.Context, name: string) => `Hello ${name}` };
restate.serve({ services: [restate.service({ name: "Greeter", handlers })] });
"""


def save(path: Path, text: str) -> None:
    """In one step, as editors do."""
    draft = path.with_suffix(".draft")
    draft.write_text(text)
    draft.replace(path)


def call(url: str, body: object = None) -> Any:
    """The answer of a handler."""
    answer = httpx2.post(url, json=body, timeout=READY_WITHIN_S)
    assert answer.is_success, answer.text
    return json.loads(answer.text or "null")


def ready(dev: RunningCommand) -> str:
    """Wait for the first registration, and return the address of the ingress."""
    ingress = dev.expect(r"^ingress +(\S+)")[1]
    dev.expect("ready: ")
    return ingress


def test_an_hour_of_work(tmp_path: Path) -> None:
    """Goal: saving is the only command. How: add a handler with a bug, break the file, fix both.
    The handler's own next attempt would come after an hour. A call paused by hand stays so.
    """
    source = tmp_path / "shop.py"
    save(source, SHOP)
    with running((*DEV, "shop:app"), tmp_path) as dev:
        page = dev.expect(r"^page +(\S+)")[1]
        ingress = ready(dev)
        assert http(page)[0] == 200
        curl = dev.expect("curl .*/Cart/KEY/add.*")[0]
        assert subprocess.check_output(f"{curl} -s -m {READY_WITHIN_S}", shell=True) == b"1"
        dev.expect(r"done +Cart/KEY/add +\d+ ms +inv_")

        save(source, SHOP + PAY)
        dev.expect("^ready: 2 handlers")
        dev.expect("curl .*/Cart/KEY/pay -X POST")
        held, *sent = [call(f"{ingress}/Cart/{key}/pay/send") for key in "abc"]
        for _ in range(3):
            dev.expect(r"retrying +Cart/./pay .*ZeroDivisionError")
        pause = f"{page.removesuffix('ui/')}invocations/{held['invocationId']}/pause"
        httpx2.patch(pause, timeout=READY_WITHIN_S).raise_for_status()

        save(source, SHOP + PAY + "def broken(:\n")
        dev.expect("SyntaxError")
        dev.expect("the service has ended with code 1")

        save(source, SHOP + PAY.replace("// 0", "// 2"))
        dev.expect("^ready: 2 handlers, resuming 2 calls")
        for one in sent:
            attach = f"{ingress}/restate/invocation/{one['invocationId']}/attach"
            assert http(attach, timeout_s=READY_WITHIN_S) == (200, b"3")
        assert dev.printed.count("return 6 // 0") == 1
        assert dev.printed.count("/Cart/KEY/add -H") == 1

        second = run((*DEV, "--fresh", "shop:app"), tmp_path)
        assert second.code == 1 and "another `restate-node dev` uses" in second.err
        assert dev.end(signal.SIGINT) == 0


@pytest.mark.slow
def test_failed_steps_show_their_lines(tmp_path: Path) -> None:
    """Goal: once, and only the user's frames. How: `def` steps with and without a retry."""
    save(tmp_path / "shop.py", SHOP + STEPS)
    with running((*DEV, "shop"), tmp_path) as dev:
        ingress = ready(dev)
        for handler, outcome in (("retried", "retrying"), ("final", "failed")):
            for key in "ab":
                call(f"{ingress}/Cart/{handler}-{key}/{handler}/send")
                dev.expect(f"{outcome} +Cart/{handler}-{key}")
        assert [dev.printed.count(text) for text in ("7 // 0", "8 // 0", "File ")] == [1, 1, 2]


@pytest.mark.slow
def test_state_lasts_until_a_fresh_start(tmp_path: Path) -> None:
    """Goal: a run continues the last one, on other ports, and `kill -9` leaves no process.
    How: three runs with a workflow that waits.
    """
    save(tmp_path / "shop.py", SHOP + ORDER)
    with running((*DEV, "shop"), tmp_path) as dev:
        call(f"{ready(dev)}/Order/1/run/send")
        dev.expect("reserved")
        dev.end(signal.SIGKILL)
    with running((*DEV, "shop"), tmp_path) as dev:
        ingress = ready(dev)
        call(f"{ingress}/Order/1/answer", "yes")
        dev.expect("done +Order/1/run")
        assert dev.end(signal.SIGTERM) == 0
    with running((*DEV, "--fresh", "shop"), tmp_path) as dev:
        assert http(f"{ready(dev)}/restate/workflow/Order/1/output")[0] == 404
        assert dev.end(signal.SIGHUP) == 0


@pytest.mark.slow
def test_a_save_that_breaks_a_waiting_workflow(tmp_path: Path) -> None:
    """Goal: the developer learns of it at once, and can undo it. How: rename a completed step."""
    source = tmp_path / "shop.py"
    waiting = ORDER.replace("    return await", '    print("waits")\n    return await')
    save(source, SHOP + waiting)
    with running((*DEV, "shop"), tmp_path) as dev:
        ingress = ready(dev)
        call(f"{ingress}/Order/1/run/send")
        dev.expect("waits")
        save(source, SHOP + waiting.replace('"reserve"', '"screen"'))
        dev.expect("Order/run: paused 1 open invocation")
        save(source, SHOP + waiting)
        dev.expect("resumed 1 invocation")
        call(f"{ingress}/Order/1/answer", "yes")
        dev.expect("done +Order/1/run")
        assert dev.printed.count("reserved") == 1
        assert "Traceback" not in dev.printed


@pytest.mark.slow
def test_a_check_of_a_command_is_quiet(tmp_path: Path) -> None:
    """Goal: a save that breaks nothing prints no mismatch. How: a waiting workflow, and `.env`."""
    waiting = ORDER.replace("    return await", '    print("waits")\n    return await')
    save(tmp_path / "shop.py", SHOP + waiting)
    port = str(free_ports(1)[0])
    serve = (sys.executable, "-m", "restate", "serve", "shop:app", "--host", HOST, "--port", port)
    with running((*DEV, "--port", port, "--", *serve), tmp_path) as dev:
        call(f"{ready(dev)}/Order/1/run/send")
        dev.expect("waits")
        (tmp_path / ".env").write_text("A=1")
        dev.expect("saved .env")
        dev.expect("^ready: ")
        assert "Traceback" not in dev.printed
        assert "mismatch" in (tmp_path / ".restate-dev" / "check.log").read_text()


@pytest.mark.slow
def test_a_breakpoint_gets_the_keyboard(tmp_path: Path) -> None:
    """Goal: `breakpoint()` works in a handler. How: type a command for pdb, and continue."""
    save(tmp_path / "shop.py", SHOP.replace("    ctx.set(", "    breakpoint()\n    ctx.set("))
    with running((*DEV, "shop:app"), tmp_path) as dev:
        call(f"{ready(dev)}/Cart/a/add/send", 21)
        dev.expect(r"^-> ")
        assert dev.process.stdin is not None
        dev.process.stdin.write(b"p 2 * total\ncontinue\n")
        dev.process.stdin.flush()
        dev.expect(r"\(Pdb\) 42")
        dev.expect("done +Cart/a/add")


@pytest.mark.slow
def test_a_server_of_http_1(tmp_path: Path) -> None:
    """Goal: a command needs no flag for its version of HTTP. How: plain uvicorn."""
    save(tmp_path / "shop.py", SHOP)
    port = str(free_ports(1)[0])
    uvicorn = (sys.executable, "-m", "uvicorn", "shop:app", "--port", port)
    with running((*DEV, "--port", port, "--", *uvicorn), tmp_path) as dev:
        assert call(f"{ready(dev)}/Cart/a/add", 2) == 2


@pytest.mark.slow
def test_a_typescript_service_under_npm(tmp_path: Path) -> None:
    """Goal: any language works, and the children of npm end with it. How: npm installs the SDK, and
    runs the service; a save adds a handler.
    """
    variables = {"PATH": node_js(tmp_path / ".programs")}
    package = {"type": "module", "scripts": {"dev": "node greeter.ts"}}
    (tmp_path / "package.json").write_text(json.dumps(package))
    npm = str(tmp_path / ".programs" / "npm")
    installed = run((npm, "install", "--silent", "@restatedev/restate-sdk"), tmp_path, variables)
    assert installed.code == 0, installed.err
    save(tmp_path / "greeter.ts", GREETER)
    command = (*DEV, "--port", str(free_ports(1)[0]), "--", "npm", "run", "dev")
    with running(command, tmp_path, variables) as dev:
        ingress = ready(dev)
        assert call(f"{ingress}/Greeter/greet", "Ada") == "Hello Ada"
        save(tmp_path / "greeter.ts", GREETER.replace("{ greet", '{ wave: async () => "Hi", greet'))
        dev.expect("^ready: 2 handlers")
        assert call(f"{ingress}/Greeter/wave", {}) == "Hi"
        dev.expect("done +Greeter/wave")
        assert dev.end(signal.SIGINT) == 0
