"""`restatectl why invocation`, `logs read` and `logs tail`, at a real node with a real SDK."""

import json
import re
import signal
import subprocess
from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from urllib.request import Request, urlopen

import pytest
import restate

from tests.process.node_processes import NodeProcess, eventually, guarded
from tests.process.sdk_services import serve_here
from tests.tools.ctl.ctl_operable import Ctl, ctl
from tests.web_ui import shop
from tests.web_ui.shop import PEAR, WITHIN_S, call, failing_checkout, send

assert ctl  # a fixture
pytestmark = [pytest.mark.process, pytest.mark.medium]

signup = restate.Workflow("Signup")


@signup.main()
async def run(ctx: restate.WorkflowContext, what: str) -> None:
    if what == "promise":
        await ctx.promise("confirmed\x1b[2J").value()
    elif what == "awakeable":
        await restate.select(link=ctx.awakeable()[1], late=ctx.sleep(timedelta(hours=13)))
    else:
        healthy = ctx.service_call(shop.linger, None)
        await restate.gather(healthy, ctx.service_call(shop.charge, what))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    kept = 'worker.trim-delay-interval = "1h"'  # The tests read the log from its start.
    with shop.cluster(tmp_path_factory.mktemp("inside"), 1, kept, partitions=1) as [started]:
        shop.register(started, serve_here(shop.cart, shop.payment, shop.greeter, signup))
        yield started


def why(ctl: Ctl, node: NodeProcess, invocation: str, pattern: str) -> None:
    """Wait until the answer has the pattern."""
    answers: list[Any] = []

    def is_said() -> bool:
        answers[:] = [ctl("-s", node.address, "why", "invocation", invocation)]
        return re.search(pattern, answers[0].stdout) is not None

    try:
        eventually(is_said, WITHIN_S, pattern)
    except AssertionError:
        pytest.fail(f"{pattern!r} is not in {answers}")


def patch(node: NodeProcess, invocation: str, action: str) -> None:
    request = Request(f"{node.admin}/invocations/{invocation}/{action}", method="PATCH")
    urlopen(request, timeout=WITHIN_S).close()


def test_why_follows_a_wait_to_its_cause(ctl: Ctl, node: NodeProcess) -> None:
    """Goal: key, call, step, failure and attempt, as the page says them; then pause and kill."""
    checkout = failing_checkout(node, "anna", "no such column")
    waiting = send(node, "Cart/anna/add", PEAR)
    lines = (
        f"^{waiting} waits for object `Cart/anna`: {checkout} holds it\n"
        rf"{checkout} \(Cart/anna/checkout\) waits for the call `Payment/charge` \((inv_\w+)\)\n"
        r"\1 \(Payment/charge\) waits for its next attempt, in \d min. "
        r"Attempt 1 failed in the step `debit card`: .*no such column.*\nFix the cause"
    )
    why(ctl, node, waiting, lines)
    document = json.loads(ctl("-s", node.address, "why", "invocation", checkout, "--json").stdout)
    caller, callee = document["chain"]
    assert caller["waits"][0]["invocation"] == callee["id"] in document["waits_for"]
    assert (callee["attempts"], callee["failed_step"]) == (1, "debit card")
    patch(node, callee["id"], "resume")
    why(ctl, node, checkout, "paused after a failure in the step `debit card`(.|\n)*Then run")
    patch(node, checkout, "kill")
    why(ctl, node, checkout, r"has ended: killed.* \d+ s ago\n$")
    why(ctl, node, send(node, "Cart/anna/reenter"), "wait for each other")


def test_why_names_what_is_awaited(ctl: Ctl, node: NodeProcess) -> None:
    """Goal: each kind of wait by its name, and of two calls the one that fails."""
    shop.faults["bo"] = "declined"
    expected = {
        "promise": r"waits for the promise `confirmed\\u001b\[2J`\n$",
        "awakeable": r"waits for a timer \(due in 12 h\) and the awakeable `sign_1[\w-]+`\n$",
        "bo": r"the call `Greeter/linger` .* and the call `Payment/charge`.*\n.*declined",
    }
    for what, pattern in expected.items():
        why(ctl, node, send(node, f"Signup/{what}/run", what), pattern)
    why(ctl, node, send(node, "Greeter/greet?delay=250s", "x"), "its start time, in [34] min")
    why(ctl, node, send(node, "Cart/empty/checkout"), "has ended: failed .*the cart is empty")


def test_why_counts_the_failures_of_one_step(ctl: Ctl, node: NodeProcess) -> None:
    """Goal: not those of earlier steps. How: three in the first step, two in the second."""
    refund = send(node, "Payment/refund")
    why(ctl, node, refund, r"in \d min. Attempt 2 failed in the step `pay back`: .*bank closed")
    document = json.loads(ctl("-s", node.address, "why", "invocation", refund, "--json").stdout)
    assert [(one["attempts"], one["failures_in_step"]) for one in document["chain"]] == [(5, 2)]


def test_records_are_read(ctl: Ctl, node: NodeProcess) -> None:
    """Goal: ranges are exact, payloads need the option, and a trim leaves a gap."""

    def read(*arguments: str) -> str:
        ended = ctl("-s", node.address, "logs", *arguments)
        assert ended.code == 0, ended
        return ended.stdout + ended.stderr

    headers = {"content-type": "application/json", "x-plan": "gold", "authorization": "hunter2"}
    item = json.dumps({"name": "quince", "amount": 1}).encode()
    urlopen(Request(f"{node.ingress}/Cart/cy/add", item, headers), timeout=WITHIN_S).close()
    call(node, "Greeter/greet", "x" * 1_500_000)
    for form in ((), ("--json",)):
        hidden, shown = read("read", "0", *form), read("read", "0", "--payloads", *form)
        assert "Cart/cy/add" in hidden and "in_pieces" in hidden and "unreadable" not in hidden
        assert all(text in shown and text not in hidden for text in ("quince", "gold", "xxxx"))
        assert "hunter2" not in shown
    checkout = send(node, "Cart/cy/checkout")
    timer = f"timer=(sleep invocation={checkout}"
    eventually(lambda: timer in read("tail", "0", "-n", "30"), WITHIN_S, timer)
    records = json.loads(read("read", "0", "--from", "2", "--to", "4", "--json"))["records"]
    assert [record["lsn"] for record in records] == [2, 3, 4]
    assert len(read("tail", "0", "-n", "3").splitlines()) == 4
    assert "Log 0 ends at LSN" in read("read", "0", "--from", "1000000")
    read("reconfigure", "-l", "0", "--yes")
    assert "--" not in read("describe", "0").replace("---", ""), "segments have a time"
    read("trim", "0", "-t", "3", "--yes")
    records = json.loads(read("read", "0", "--from", "2", "--to", "5", "--json"))["records"]
    assert [(one["lsn"], one.get("last_lsn")) for one in records] == [(2, 3), (4, None), (5, None)]


@pytest.mark.slow
@pytest.mark.parametrize(("end", "code"), [("ctrl-c", 130), ("closed pipe", 0)])
def test_following_ends_quietly(node: NodeProcess, end: str, code: int) -> None:
    """Goal: a new record appears; the command ends without a word, also while the log is idle."""
    command = ["restatectl", "-s", node.address, "logs", "tail", "0", "-n", "0", "--follow"]
    pipe = subprocess.PIPE
    with subprocess.Popen(guarded(command), stdout=pipe, stderr=pipe, text=True) as following:
        assert following.stdout and following.stderr
        try:
            assert following.stdout.readline().startswith("LSN")
            sent = send(node, "Greeter/greet?delay=1h", "Ada")
            assert any(sent in line for line in following.stdout)
            following.send_signal(signal.SIGINT) if end == "ctrl-c" else following.stdout.close()
            assert following.wait(WITHIN_S) == code
            assert following.stderr.read() == ""
        finally:
            following.kill()
