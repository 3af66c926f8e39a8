"""The application of the tests of connected workers. It records where its steps run."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import restate

ONE_ATTEMPT = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")


@dataclass
class Steps:
    """What all workers of a test have done."""

    begun: list[tuple[str, str]] = field(default_factory=list)
    """The worker and the name of each step."""
    running: int = 0
    running_max: int = 0

    def app(self, worker: str, *services: str, policy: Any = ONE_ATTEMPT) -> Any:
        """Each handler returns the name of its worker. A failed attempt is final by default."""
        made = [self._service(name, worker, policy) for name in services or ("Shop",)]
        return restate.app(made)

    def _service(self, name: str, worker: str, policy: Any) -> restate.Service:
        service = restate.Service(name, invocation_retry_policy=policy)

        async def step(title: str, seconds: float) -> str:
            self.begun.append((worker, title))
            self.running += 1
            self.running_max = max(self.running_max, self.running)
            try:
                await asyncio.sleep(seconds)
            finally:
                self.running -= 1
            return worker

        @service.handler()
        async def work(ctx: restate.Context, order: list[Any]) -> str:
            await ctx.run_typed("work", step, title=order[0], seconds=order[1])
            return worker

        @service.handler()
        async def delegate(ctx: restate.Context, order: list[Any]) -> str:
            return await ctx.service_call(work, order)

        @service.handler()
        async def echo(ctx: restate.Context, text: str) -> str:
            return text

        @service.handler()
        async def wait(ctx: restate.Context) -> str:
            try:
                return await ctx.awakeable(type_hint=str)[1]
            except restate.TerminalError:
                await ctx.run_typed("undo", step, title="undo", seconds=1)
                raise

        return service
