"""The manual's programs with side effects are failed, and then retried or restarted.

A ledger stands between each handler and its steps. Like a provider, it ignores a known key.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections import Counter
from datetime import timedelta
from types import ModuleType
from typing import Any

import pytest
import restate as sdk
from restate.server_context import ServerInvocationContext

from restate_node.testing import Cluster, HandlerFailed
from tests.conventions.sources import ROOT
from tests.manual.pages import FILE, manual_page, page_module
from tests.testing.careful_operator import RESTART, RETRY, answer

pytestmark = pytest.mark.medium

OVER = "Yes, start over"
KEYS = ("payment_id", "booking_id", "message_id")
ORDER = {"item": "lamp", "count": 2, "cents": 100, "card": "visa"}


class Ledger:
    """Counts the effects by the names of their steps, and refuses the step `refused`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, refused: str) -> None:
        self.refused: str | None = refused
        self.effects: Counter[str] = Counter()
        self.callbacks: list[str] = []
        self._keys: set[tuple[str, str]] = set()
        run_typed = ServerInvocationContext.run_typed

        def through_ledger(ctx, name: str, action, /, *arguments, **named):
            return run_typed(ctx, name, self._counted(name, action), *arguments, **named)

        monkeypatch.setattr(ServerInvocationContext, "run_typed", through_ledger)

    def _counted(self, name: str, action):
        @functools.wraps(action)
        async def counted(*arguments, **named):
            if name == self.refused:
                raise sdk.TerminalError(f"refused {name}")
            keys = {(name, named[key]) for key in KEYS if key in named}
            self.effects[name] += not keys & self._keys
            self._keys |= keys
            self.callbacks += filter(
                None, [named.get("callback_id"), named.get("chunk", {}).get("approval")]
            )
            result = action(*arguments, **named)
            return await result if inspect.isawaitable(result) else result

        return counted


def install(monkeypatch: pytest.MonkeyPatch, name: str, names: dict[str, Any]) -> None:
    vars(module := ModuleType(name)).update(names)
    monkeypatch.setitem(sys.modules, name, module)


def application_of(monkeypatch: pytest.MonkeyPatch, source: str) -> Any:
    """The application of `PAGE FILE`, of its first version with `PAGE FILE first`, or of a path."""
    page, _, file = source.removesuffix(" first").partition(" ")
    for name in ("backend", "stock") if page == "tutorial" else ():
        install(monkeypatch, name, page_module(page, f"{name}.py"))
    if file:
        versions = [code for name, code in FILE.findall(manual_page(page)) if name == file]
    else:
        versions = [(ROOT / page).read_text("utf-8")]
    code = versions[0 if source.endswith(" first") else -1]
    install(monkeypatch, "recipe", {})
    exec(compile(code, source, "exec", dont_inherit=True), names := vars(sys.modules["recipe"]))
    return names["app"] if "app" in names else sdk.app([names["mail"]])


UPLOAD = {"tenant": "acme", "pages": ["a", "b"]}
TRIP = {"reserve flight": 2, "release flight": 1, "release hotel": 1, "reserve hotel": 1}
CASES = [  # the program, its call, the step that fails, the answers of a retry, and the effects
    ("tutorial shop.py first", ("Order/1/run", 2), "charge", [], {"charge": 1, "ship": 1}),
    ("tutorial shop.py", ("Order/1/run", 2), "charge", [OVER], {"charge": 1, "ship": 1}),
    ("tutorial shop.py", ("Order/1/run", 2), "ship", [], {"charge": 1, "ship": 1}),
    ("examples/shop/orders.py", ("Order/1/run", ORDER), "charge", [OVER], {"charge": 1}),
    ("sagas trip.py", ("Trips/book", ["flight", "hotel"]), "reserve hotel", [OVER], TRIP),
    ("external-events expense.py", ("Expense/1/run",), "ask", [], {"ask": 3}),
    ("external-events video.py", ("Videos/encode", "a.mov"), "start", [], {"start": 1}),
    ("recipes progress.py", ("Export/1/run", 2), "write", [], {"write": 2}),
    ("recipes debounce.py", ("Document/a/changed", "text"), "index", [], {"index": 1}),
    ("recipes batch.py", ("Batcher/a/add", {}), "insert", [], {"insert": 1}),
    ("recipes around.py", ("Billing/charge",), "charge", [], {"charge": 1}),
    ("service-types kinds.py", ("Signup/ada/run",), "send", [], {"send": 1}),
    (
        "parallel albums.py",
        ("Albums/publish", ["a", "b"]),
        "resize 800",
        [],
        {"resize 200": 2, "resize 800": 2},
    ),
    (
        "replay trial.py",
        ("Trial/begin", "ada"),
        "remind",
        [],
        {"code": 1, "welcome": 1, "remind": 1},
    ),
    ("streams answers.py", ("Chat/answer", "hello"), "ask", [], {"ask": 1}),
    ("embedded web.py", ("Mail/welcome", "ada"), "send", [], {"send": 1}),
    ("workers mailer.py", ("Mail/welcome", "ada"), "send", [], {"send": 1}),
    ("test-fixture greeter.py", ("Cart/a/pay", 5), "charge", [], {"charge": 1}),
    ("examples/pipeline/documents.py", ("Document/a/run", UPLOAD), "ask", [], {"ask": 2}),
    (
        "examples/script/mailing.py",
        ("Mailing/a/run", ["ada", "bo"]),
        "send to bo",
        [],
        {"send to ada": 1, "send to bo": 1},
    ),
    (
        "examples/agent/support.py",
        ("Support/ask", "Where is it?"),
        "ask carrier",
        [],
        {"Model call": 2, "ask carrier": 1},
    ),
]


@pytest.mark.parametrize("action", [RETRY, RESTART])
@pytest.mark.parametrize(
    ("source", "call", "refused", "answers", "expected"),
    CASES,
    ids=[f"{case[0]} at {case[2]}" for case in CASES],
)
async def test_each_effect_stands_once(
    restate: Cluster, monkeypatch, source, call, refused, answers, expected, action
) -> None:
    """Goal: after a retry, each effect stands once. A restart does the same for a saga, and else
    repeats just the steps that had succeeded, as its plan says.
    """
    ledger = Ledger(monkeypatch, refused)
    await restate.register(application_of(monkeypatch, source))
    await restate.send(*call)
    await restate.time.advance(timedelta(days=14 if "trial" in source else 0, hours=1))
    rows = [one for one in await restate.invocations() if one.columns["completion_failure"]]
    [failed] = (one for one in rows if one.columns["invoked_as"] != "call")
    before, ledger.refused = ledger.effects.copy(), None

    await answer(restate, action, failed.id, *(answers if action is RETRY else ()))
    await restate.time.advance(timedelta(hours=1))
    for callback in ledger.callbacks:
        await restate.resolve_awakeable(callback, "a.mp4")
    await restate.time.advance(timedelta(days=15))
    repeated = before if action is RESTART and not answers else Counter[str]()
    assert ledger.effects == Counter(expected) + repeated
    if source == "tutorial shop.py":
        assert await restate.state("Stock", "lamp") == {"reserved": {"1": 2}}
    if source.startswith("examples/shop"):
        assert await restate.state("Stock", "lamp") == {"left": 8}


@pytest.mark.parametrize(("action", "answers"), [(RETRY, ["No, go on"] * 2), (RESTART, [])])
async def test_the_chat_refunds_once(restate: Cluster, monkeypatch, action, answers) -> None:
    """Goal: after a restart, the refund needs a new approval. A retry keeps the one it has."""
    ledger = Ledger(monkeypatch, "decided")
    await restate.register(application_of(monkeypatch, "examples/agent/chat.py"))
    sent = await restate.send("Chat/a/ask", "My parcel is lost")
    await restate.time.advance(timedelta(hours=1))
    await restate.resolve_awakeable(ledger.callbacks[0], True)
    with pytest.raises(HandlerFailed):
        await sent.attach()
    ledger.refused = None

    await answer(restate, action, sent.id, *answers)
    await restate.time.advance(timedelta(hours=1))
    if action is RESTART:
        assert not ledger.effects["decided"]
        await restate.resolve_awakeable(ledger.callbacks[-1], True)
        await restate.time.advance(timedelta(hours=1))
    assert (ledger.effects["ask"], ledger.effects["decided"]) == (1 + (action is RESTART), 1)


@pytest.mark.parametrize(
    ("undo", "action", "answers", "expected"),
    [
        ("refund", RETRY, [OVER], "charge refund charge ship invoice"),
        ("refund", RESTART, [], "charge refund charge ship invoice"),
        ("note", RETRY, ["No, go on"], "charge note ship invoice"),
    ],
)
async def test_no_transaction_is_skipped(
    restate: Cluster, monkeypatch, undo, action, answers, expected
) -> None:
    """Goal: neither the new charge, nor the step that gets the uuid of the `except` block."""
    committed, rows, outage = dict[str, None](), list[str](), [True]

    def commit_once(step_id: str, function, arguments: dict) -> None:
        if step_id not in committed:
            committed[step_id] = function(None, **arguments)

    def write(_: None, row: str) -> None:
        if row == "ship" and outage:
            raise sdk.TerminalError("no carrier")
        rows.append(row)

    unused = dict.fromkeys(("read_outbox", "delete_sent"))
    install(monkeypatch, "models", {"commit_once": commit_once, **unused})
    transaction, order = page_module("transactions", "durable.py")["transaction"], sdk.Workflow("O")

    @order.main()
    async def run(ctx: sdk.WorkflowContext) -> None:
        await transaction(ctx, "charge", write, row="charge")
        try:
            await transaction(ctx, "ship", write, row="ship")
        except sdk.TerminalError:
            await transaction(ctx, undo, write, row=undo)
            raise
        await transaction(ctx, "invoice", write, row="invoice")

    await restate.register(sdk.app([order]))
    sent = await restate.send("O/1/run")
    with pytest.raises(HandlerFailed):
        await sent.attach()
    outage.clear()
    await answer(restate, action, sent.id, *answers)
    await sent.attach()
    assert rows == expected.split()
