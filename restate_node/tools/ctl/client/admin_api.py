"""Calls routes of the admin API, through the one gRPC method that carries them all."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar
from urllib.parse import quote

import msgspec

from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.errors import CallFailed, CtlError, UsageError
from restate_node.types.nodes import Role
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import AdminApiRequest

Document = TypeVar("Document")

REPLAY_TIMEOUT_MS: Final = 10 * 60 * 1000
"""The timeout of a request that reads journals. The node limits each replay and each request to a
leader, but a page may have many of them."""


class _Error(msgspec.Struct):
    message: str


class Refused(CtlError):
    """The admin API has answered with an error."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def path_of(template: str, name: str) -> str:
    """A route with the user's text in place of `{}`. Raises UsageError."""
    if not name or "/" in name:  # Even an escaped slash would select another route.
        raise UsageError(f"{name!r} is no name or id")
    return template.format(quote(name, safe=""))


async def call_admin_api(
    cluster: ClusterClient,
    route: str,
    body: object,
    shape: type[Document],
    timeout_ms: int | None = None,
    on_lost: Callable[[], None] = lambda: None,
    idempotency_key: str = "",
) -> Document:
    """Send a request such as `POST /query` to any admin node, and decode the answer.

    The request MUST be safe to repeat. `on_lost` is called for each node that may have acted
    without answering. Raises CtlError.
    """

    def is_final(failure: CallFailed) -> bool:
        if failure.has_lost_answer:
            on_lost()
        return not failure.unreachable and failure.status != "UNIMPLEMENTED"

    method, path = route.split()
    request = AdminApiRequest(
        method=method, path=path, json=msgspec.json.encode(body), idempotency_key=idempotency_key
    )
    pieces = await cluster.collect_from_any(
        OperatorSvc.CallAdminApi, request, Role.ADMIN, timeout_ms, is_final
    )
    status, answer = pieces[0].status if pieces else 0, b"".join(one.piece for one in pieces)
    return decoded(route, status, answer, shape)


def decoded(route: str, status: int, answer: bytes, shape: type[Document]) -> Document:
    """The document of a successful answer. Raises Refused and CtlError."""
    try:
        if status in range(200, 300):
            return msgspec.json.decode(answer or b"null", type=shape)
        raise Refused(status, msgspec.json.decode(answer, type=_Error).message)
    except UNDECODABLE:
        raise CtlError(f"{route} got an unreadable answer with the status {status}") from None
