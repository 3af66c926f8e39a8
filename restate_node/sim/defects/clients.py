"""Callers of the defective service, and an operator who acts on its invocations at random."""

from __future__ import annotations

from random import Random
from typing import Final

from restate_node.node.node import Node
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.sim.defects.service import DEPLOYMENT, KEYS, TARGETS, DefectiveService
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.messages.invocations import ControlAction

CALL_PROBABILITY: Final = 0.35
KEPT_ENTRIES_MAX: Final = 6
_ACTIONS: Final = (*ControlAction, ControlAction.RESTART_AS_NEW, ControlAction.RESUME)


class Clients:
    """The clients of the defective service.

    Its methods run in a node's process, and raise LeaderTimeout.
    """

    def __init__(self, service: DefectiveService, rng: Random) -> None:
        self._service = service
        self._rng = rng

    async def act(self, node: Node) -> None:
        """Make one random call, or one operation on an invocation."""
        rng, known = self._rng, self._service.invocations
        if not known or rng.random() < CALL_PROBABILITY:
            await self._send(node)
        elif (action := rng.choice(_ACTIONS)) is ControlAction.RESTART_AS_NEW:
            await self._restart(node, rng.choice(known))
        else:
            await _control(node, ControlRequest(action, rng.choice(known)))

    async def kill_and_restart(self, node: Node, invocation: RawInvocationId) -> None:
        """Kill and restart an invocation, which makes the replicas decode its journal."""
        await _control(node, ControlRequest(ControlAction.KILL, invocation))
        await self._restart(node, invocation)

    async def call(self, node: Node, key: str) -> None:
        """Call an object, and wait for its result."""
        handler = node.cache.schema.value.handler("Object", "write")
        assert handler is not None, "the run has waited for the registration"
        client = _client(node)
        await client.submit(client.invocation(CallRequest(handler, key, b"1")), wait=True)

    async def _send(self, node: Node) -> None:
        pick, client = self._rng.choice, _client(node)
        service, name = pick(TARGETS)
        handler = node.cache.schema.value.handler(service, name)
        assert handler is not None, "the run has waited for the registration"
        request = CallRequest(
            handler,
            None if service == "Plain" else pick(KEYS),
            b"1",
            idempotency_key=None if name == "run" else pick((None, None, "a", "b")),
            delay_ms=pick((None, None, None, 2000)),
            scope=pick((None, "a", "b")),
        )
        invocation = client.invocation(request)
        await client.submit(invocation, wait=False)
        self._service.invocations.append(invocation.id)

    async def _restart(self, node: Node, invocation: RawInvocationId) -> None:
        rng = self._rng
        key = f"again {rng.randrange(20)}" if invocation in self._service.workflows else None
        entries = rng.randint(0, KEPT_ENTRIES_MAX)
        action = ControlAction.RESTART_AS_NEW
        await _control(node, ControlRequest(action, invocation, DEPLOYMENT, entries, 7, key=key))


def _client(node: Node) -> InvocationClient:
    return InvocationClient(node.parts.calls, node.clock, node.ports.stream())


async def _control(node: Node, request: ControlRequest) -> None:
    await InvocationControl(node.parts.calls, node.ports.stream()).control(request)
