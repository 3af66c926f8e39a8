"""A workflow, and the changes that break its open invocations or leave them alone."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import restate as sdk

from tests.process.node_processes import READY_WITHIN_S, eventually, http
from tests.process.sdk_services import serve_application

KINDS = ("runs", "fails", "waits")
"""The three orders of the trial: inside a step, failing in a step, and waiting for an approval."""
INACTIVITY_S = 10


class Shop:
    """One version of the code. `steps` has the steps that it has executed."""

    def __init__(self, change: str = "") -> None:
        self.change = change
        self.steps: list[str] = []
        self.headers: list[dict[str, str]] = []
        self.services = [self._order(), self._mail()]
        self.app: Any = sdk.app(self.services)

    def serve(self) -> str:
        """The address at which it answers until the tests end."""
        address = serve_application(self.app)
        eventually(lambda: http(f"{address}/health")[0] == 200, READY_WITHIN_S, "the shop listens")
        return address

    async def _step(self, name: str, kind: str) -> dict[str, str]:
        self.steps.append(name)
        if name == "charge" and kind == "fails":
            raise RuntimeError("the bank is down")
        if name == "charge" and kind == "runs":
            await asyncio.Event().wait()
        return {"name": name, "padding": "p" * 3_000_000 if kind == "large" else ""}

    def _order(self) -> Any:
        order = sdk.Workflow("Order", inactivity_timeout=timedelta(seconds=INACTIVITY_S))

        @order.main()
        async def run(ctx: sdk.WorkflowContext, kind: str) -> str:  # pyright: ignore
            self.headers.append(dict(ctx.request().attempt_headers))
            return await self._run(ctx, kind)

        @order.handler()
        async def approve(ctx: sdk.WorkflowSharedContext) -> None:  # pyright: ignore
            await ctx.promise("approval").resolve(True)

        return order

    async def _run(self, ctx: sdk.WorkflowContext, kind: str) -> str:
        change = self.change

        async def do(name: str) -> dict[str, str]:
            return await ctx.run_typed(name, self._step, name=name, kind=kind)

        if change == "step added first":
            await do("screen")
        reserved = await do("hold" if change == "step renamed" else "reserve")
        if change == "reads a new field":
            reserved["warehouse"]
        if change == "waits earlier":
            await ctx.awakeable()[1]
        ctx.set("reference", f"{ctx.uuid()} {len(reserved['padding'])}")
        if change == "ends early":
            return "done"
        if change == "step added before the last":
            await do("screen")
        await do("charge")
        if kind == "has a bug":
            raise KeyError("bug")
        if kind == "sleeps":
            await ctx.sleep(timedelta(days=1))
        if kind == "long":
            for number in range(600):
                ctx.set("number", number)
        if kind != "ends":
            await ctx.promise("approval").value()
        if change == "step added at the end":
            await do("audit")
        return "shipped" if change == "other result" else "done"

    def _mail(self) -> Any:
        mail = sdk.Service("Mail")

        @mail.handler(explicit_recovery=True)
        async def again(ctx: sdk.Context) -> None:  # pyright: ignore
            await ctx.run_typed("mail", self._step, name="mail", kind="")
            await ctx.sleep(timedelta(days=1))

        @mail.handler(name="nudge" if self.change == "handler renamed" else "remind")
        async def remind(_: sdk.Context) -> None:  # pyright: ignore
            self.steps.append("remind")

        return mail
