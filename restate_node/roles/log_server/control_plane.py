"""Reports to operators on one loglet of this log server: `restate.log_server.LogServerSvc`.

`restatectl replicated-loglet info` and `digest` ask every node of a nodeset, so the answer lists
only what this node holds. If the loglet was never stored here, it is reported as empty and not as
an error: the operator sees tail 1.
"""

from __future__ import annotations

from contextlib import AbstractContextManager

from restate_node.roles.log_server.log_store import CorruptStore
from restate_node.roles.log_server.service import LogServer
from restate_node.runtime.ports import StoreError
from restate_node.types.ids import LogletId
from restate_node.types.log.offsets import OFFSET_MAX, LogletOffset
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.grpc_status import StatusCode, as_status
from restate_node.types.messages.log import DigestEntry, GetDigest, LogletHeader
from restate_node.wire.pb import log_server_common_pb2 as common
from restate_node.wire.pb import log_server_pb2 as messages


class LogServerSvc:
    """Implements `LogServerSvc`, with one method for each call. Errors are GrpcErrors."""

    def __init__(self, server: LogServer) -> None:
        self._server = server

    async def get_loglet_info(
        self, request: messages.GetLogletInfoRequest
    ) -> messages.GetLogletInfoResponse:
        with _store_errors():
            info = self._server.worker(LogletId(request.loglet_id)).info()
        return messages.GetLogletInfoResponse(
            info=common.LogletInfo(header=_header(info.header), trim_point=info.trim_point)
        )

    async def get_digest(self, request: messages.GetDigestRequest) -> messages.GetDigestResponse:
        """The records of an inclusive range of offsets. The part outside the loglet is ignored."""
        loglet = LogletId(request.loglet_id)
        first = LogletOffset(min(max(1, request.from_offset), OFFSET_MAX))
        last = LogletOffset(min(request.to_offset, OFFSET_MAX))
        with _store_errors():
            digest = self._server.worker(loglet).digest(GetDigest(loglet, first, last))
        return messages.GetDigestResponse(
            digest=common.Digest(
                header=_header(digest.header), entries=[_entry(entry) for entry in digest.entries]
            )
        )


def _header(header: LogletHeader) -> common.ResponseHeader:
    return common.ResponseHeader(
        status=header.status.name,
        local_tail=header.local_tail,
        known_global_tail=header.known_global_tail,
        sealed=header.sealed,
    )


def _entry(entry: DigestEntry) -> common.DigestEntry:
    return common.DigestEntry(
        from_offset=entry.from_offset, to_offset=entry.to_offset, status=entry.status.name
    )


def _store_errors() -> AbstractContextManager[None]:
    what = "the loglet cannot be read here"
    return as_status(StatusCode.INTERNAL, RpcFailure, CorruptStore, StoreError, what=what)
