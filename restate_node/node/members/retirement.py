"""Retires a further member that its host no longer wants, and deletes its files.

    mark ─▶ the steps of `restatectl nodes retire` ─▶ its process ends ─▶ removal ─▶ delete

Each step follows from the metadata and the mark, so the next start continues after any
interruption. Drives `protocol.member_plan`.
"""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from restate_node.cluster.metadata.cache import KEY_OF
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.core import NodeCore
from restate_node.node.identity.marker import MARKER_FILE
from restate_node.node.parts import NodeParts
from restate_node.protocol.controller.retirement import RetirementStep
from restate_node.protocol.member_plan import MemberAction, action_for
from restate_node.roles.admin.grpc.retirement_service import RetirementService
from restate_node.runtime.ports import StoreError
from restate_node.types.cluster.hosts import member_directory, member_name
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.messages.grpc_status import GrpcError
from restate_node.types.nodes import Node
from restate_node.wire.pb.operator_pb2 import RetireNodeRequest, RetireNodeResponse

logger = structlog.get_logger(__name__)

STEP_PAUSE_S: Final = 0.5
FAILURES: Final = (GrpcError, MetadataError, StoreError)
"""The errors after which the caller retries later."""


class MemberRetirement:
    """Retires one further member. It runs in the first member's process."""

    def __init__(self, first: NodeCore, running: NodeParts, number: int) -> None:
        self._first = first
        self._alive = running.membership.alive
        self._name = member_name(first.options.node_name, number)
        self._directory = member_directory(number)
        self._mark = f"{self._directory}.retiring"
        self._service = RetirementService(
            first.cache, first.client, running.log.bifrost, first.fabric, running.membership
        )

    @property
    def node(self) -> Node | None:
        """The member's entry in the nodes configuration."""
        return self._first.cache.nodes.value.by_name(self._name)

    async def action(self, *, is_wanted: bool) -> MemberAction:
        """Decide the member's next action from the newest nodes configuration.

        A member that retires gets a retirement mark on disk. The member's process MUST have ended.
        Raises FAILURES.
        """
        first, kind, disk = self._first, MetadataKind.NODES_CONFIGURATION, self._first.ports.disk
        stored = await first.client.get(KEY_OF[kind])
        assert stored is not None, "the first member has joined"
        first.cache.install_blob(kind, stored.data)
        action = action_for(
            is_wanted=is_wanted,
            is_in_cluster=self.node is not None,
            is_marked=disk.exists(self._mark),
            has_data=disk.exists(f"{self._directory}/{MARKER_FILE}"),
        )
        if action is MemberAction.RETIRE and not disk.exists(self._mark):
            await disk.in_thread(lambda: disk.write_file(self._mark, b""))
            logger.info("member retires", name=self._name)
        return action

    async def empty(self) -> None:
        """Move all logs and partitions off the running member.

        This pauses while the member counts as dead, because a retirement would then give up the
        member's copies.
        """
        logged = None
        while True:
            await asyncio.sleep(STEP_PAUSE_S)
            if self.node is None or self.node.current_generation not in self._alive.value:
                continue
            try:
                if await self._is_empty():
                    return
                reason = (await self._ask(dry_run=False)).refusal
            except FAILURES as error:
                reason = str(error)
            if reason and reason != logged:
                logger.warning("retirement of a member waits", name=self._name, reason=reason)
                logged = reason

    async def remove_if_empty(self) -> bool:
        """Remove the member from the cluster, if that is the only step left. Raises FAILURES."""
        return await self._is_empty() and not (await self._ask(dry_run=False)).refusal

    async def delete(self) -> None:
        """Delete the member's directory, and then its retirement mark. Raises StoreError."""
        disk = self._first.ports.disk
        await disk.discard(self._directory)
        await disk.discard(self._mark)
        logger.info("member retired", name=self._name)

    async def _is_empty(self) -> bool:
        return all(
            step.name == RetirementStep.REMOVAL.value for step in (await self._ask(True)).steps
        )

    async def _ask(self, dry_run: bool) -> RetireNodeResponse:
        if (node := self.node) is None:
            return RetireNodeResponse()
        request = RetireNodeRequest(node=node.id, dry_run=dry_run, waits_for_steps=True)
        return await self._service.retire_node(request)
