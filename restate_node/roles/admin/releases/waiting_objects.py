"""Tells the failure hook when the calls of an object or a workflow wait for a rollback."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus

import msgspec
from xxhash import xxh3_128_intdigest

from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.protocol.diagnosis.workload import WORKER_LONG_WAIT_MS
from restate_node.protocol.invocation.hooks import InvalidHookError, find_hook, hook_name
from restate_node.protocol.partition.invocations.incidents import EVENT_HEADERS, seed_of_event
from restate_node.protocol.versions.application import use_command
from restate_node.protocol.versions.draining import ROUND_S
from restate_node.protocol.versions.rollout import Rollout
from restate_node.roles.admin.releases.drain import ReleaseContext
from restate_node.roles.admin.replay.invocation_reader import RUNNABLE
from restate_node.runtime.watch import Watch
from restate_node.types.execution.incidents import Incident
from restate_node.types.execution.invocations import Invocation, Origin, parse_id_text, raw_id
from restate_node.types.execution.schema import HandlerDefaults
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.messages.invocations import SubmitInvocation, SubmitReply
from restate_node.types.partition_keys import SERVICE_BUCKETS


@dataclass(frozen=True, slots=True)
class WaitReporter:
    """Sends one event for each service and absence of its workers, once `doctor` fails for it."""

    context: ReleaseContext
    calls: PartitionClient
    defaults: Watch[HandlerDefaults]
    reported: dict[str, float] = field(default_factory=dict[str, float])
    """By service, the beginning of the absence that was reported."""

    def due(self, rollout: Rollout) -> dict[str, tuple[float, str]]:
        """The services to report, each with the beginning of its absence, and the message."""
        application, found = rollout.application, dict[str, tuple[float, str]]()
        for service, route in application.routes.items():
            older = rollout.rollback_target(service)
            since_s = rollout.status(route, service).since_s
            is_long = rollout.now_s - since_s >= WORKER_LONG_WAIT_MS / 1000
            if is_long and older and older != route and self.reported.get(service) != since_s:
                message = (
                    f"no worker of {application.uri(route)} is connected, so calls of {service} "
                    f"wait. Start one, or roll back with `{use_command(application.name, older)}`"
                )
                found[service] = since_s, message
        return found

    async def report(self, rollout: Rollout) -> None:
        for service, (since_s, message) in self.due(rollout).items():
            with suppress(LeaderTimeout):
                if await self._send(service, message):
                    self.reported[service] = since_s
        await asyncio.sleep(ROUND_S)

    async def _send(self, service: str, message: str) -> bool:
        """Send the event, with a waiting call as its example. False if no call waits."""
        context = self.context
        one = await context.checks.stored.any_of(RUNNABLE, (service,))
        row = one and await context.controls.columns_of(parse_id_text(one.id), ("target", "scope"))
        if one is None or not row:
            return False
        code = HTTPStatus.SERVICE_UNAVAILABLE.value
        incident = Incident(
            one.id, row["target"], service, row["scope"], "waiting", code, message, None, 0, None
        )
        schema, defaults = context.registry.schema, self.defaults.value
        name = hook_name(schema, defaults, Target(TargetKind.SERVICE, service, one.handler))
        with suppress(InvalidHookError):  # There is none, or a finding names it.
            hook, retention = find_hook(schema, defaults, name, service)
            # The next controller sends the same event.
            number = xxh3_128_intdigest(one.id.encode())
            key = hook.partition_key(None, number % SERVICE_BUCKETS)
            event = Invocation(
                id := raw_id(key, number),
                hook,
                msgspec.json.encode(incident),
                EVENT_HEADERS,
                Origin.HOOK,
                retention=retention,
                created_at_ms=context.registry.clock.unix_ms(),
                random_seed=seed_of_event(id),
            )
            await self.calls.call(key, lambda at: SubmitInvocation(at, event, False), SubmitReply)
        return True
