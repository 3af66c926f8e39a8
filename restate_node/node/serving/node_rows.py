"""Rows for queries that only this node has: its configuration, loglets, readers and workers.

    restatectl sql ─▶ an admin node ─ ReadNodeRows ─▶ every node ─▶ its own rows

The data is small and in memory, so the answer comes at once. It contains no secret values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.reader import LogReader
from restate_node.fabric.router import Reply
from restate_node.node.config.values import render
from restate_node.protocol.versions.application import names_of
from restate_node.roles.log_server.loglet_worker import LogletWorker
from restate_node.roles.log_server.service import LogServer
from restate_node.runtime.watch import Watch
from restate_node.types.cluster_tables import (
    BIFROST_READ_STREAMS,
    CONFIG,
    LOGLET_WORKERS,
    WORKERS,
)
from restate_node.types.execution.schema import Deployment, Schema
from restate_node.types.ids import (
    GenerationalNodeId,
    loglet_log,
    loglet_segment,
    loglet_text,
    plain_text,
)
from restate_node.types.introspection import SqlTable
from restate_node.types.log.chains import ReplicatedSegment
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.node_rows import NodeRows, ReadNodeRows
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import walk, without_secrets
from restate_node.worker_pool.worker import Worker

NO_END: Final = (1 << 64) - 1
"""The end of a reader that follows the log without end."""
SLOTS_MAX: Final = (1 << 32) - 1
"""The largest number of slots that the column holds. A worker may name any number."""

Values = list[dict[str, Any]]


class LocalRowReader:
    """Answers `ReadNodeRows` on every node."""

    def __init__(
        self,
        me: GenerationalNodeId,
        options: Callable[[], NodeOptions],
        bifrost: Bifrost,
        log_server: LogServer | None,
        workers: Iterable[Worker] = (),
        schema: Watch[Schema] | None = None,
    ) -> None:
        self._me = me
        self._options = options
        self._bifrost = bifrost
        self._log_server = log_server
        self._workers = workers
        self._schema = schema
        self._makers: Mapping[str, tuple[SqlTable, Callable[[], Values]]] = {
            CONFIG.name: (CONFIG, self._configuration),
            LOGLET_WORKERS.name: (LOGLET_WORKERS, self._loglet_workers),
            BIFROST_READ_STREAMS.name: (BIFROST_READ_STREAMS, self._readers),
            WORKERS.name: (WORKERS, self._connected),
        }

    def answer(self, _: Peer, request: ReadNodeRows, reply: Reply) -> None:
        """Answer a `ReadNodeRows` request."""
        known = self._makers.get(request.table)
        if known is None:
            text = f"table {request.table!r} is not known to this release"
            reply(RpcFailure(RpcCode.NOT_READY, text))
            return
        table, make = known
        mine = {"plain_node_id": plain_text(self._me.id), "gen_node_id": str(self._me)}
        reply(NodeRows([table.row(mine | values) for values in make()]))

    def _configuration(self) -> Values:
        if self._options().disable_config_sql_table:
            return []
        return [
            {"key": key, "value": render(about, value).strip('"')}
            for key, about, value in walk(without_secrets(self._options()))
            if value is not None
        ]

    def _loglet_workers(self) -> Values:
        workers = [] if self._log_server is None else self._log_server.loaded()
        return [_worker_values(worker) for worker in workers]

    def _readers(self) -> Values:
        return [_reader_values(reader) for reader in self._bifrost.readers()]

    def _connected(self) -> Values:
        deployments = () if self._schema is None else self._schema.value.deployments.values()
        at = {deployment.uri: deployment for deployment in deployments}
        return [_connected_values(worker, at.get(worker.uri)) for worker in self._workers]


def _connected_values(worker: Worker, deployment: Deployment | None) -> dict[str, Any]:
    (application, version), origin = names_of(deployment), worker.origin
    return {
        "application": application,
        "version": version,
        "endpoint": worker.uri,
        "kind": origin.kind,
        "name": origin.name,
        "address": origin.address or None,
        "token": origin.token,
        "connected_at": origin.since_ms,
        "slots": None if worker.slots is None else min(max(worker.slots, 0), SLOTS_MAX),
        "running": worker.taken,
        "is_stalled": worker.is_stuck,
        "services": sorted(worker.services),
    }


def _worker_values(worker: LogletWorker) -> dict[str, Any]:
    state = worker.state
    seals, tails = worker.waiting
    return {
        "loglet_id": loglet_text(state.loglet),
        "log_id": loglet_log(state.loglet),
        "segment_index": loglet_segment(state.loglet),
        "local_tail": state.local_tail,
        "is_sealed": state.sealed,
        "trim_point": state.trim_point,
        "known_global_tail": state.known_global_tail,
        "sequencer": None if state.sequencer is None else str(state.sequencer),
        "is_active": not worker.is_idle,
        "staging_local_tail": state.staged_tail,
        "seal_enqueued": state.seal_pending,
        "accepting_writes": not (state.sealed or state.seal_pending or state.disabled),
        "pending_seals": seals,
        "pending_tail_waiters": tails,
    }


def _reader_values(reader: LogReader) -> dict[str, Any]:
    segment = reader.segment
    return {
        "log_id": reader.log,
        "loglet_id": loglet_text(segment.params.loglet_id)
        if isinstance(segment, ReplicatedSegment)
        else None,
        "read_pointer": reader.position,
        "end_lsn": NO_END,
        "state": None if segment is None else "Reading",
        "safe_known_tail": reader.tail,
        "current_segment": None if segment is None else segment.index,
        "is_tailing": True,
    }
