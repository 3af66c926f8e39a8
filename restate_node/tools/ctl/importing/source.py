"""Reads Restate's server: its admin API, its ingress, and the port of its nodes. It never writes.

Requests follow no redirect and use no proxy, so the token goes only to the named addresses.
"""

from __future__ import annotations

import ssl
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

import msgspec
import pyarrow as _pyarrow  # pyright: ignore[reportMissingTypeStubs]

from restate_node.protocol.importing.admission import SourceReplica, is_working, why_not_stopped
from restate_node.protocol.importing.registry import DeploymentView, ServiceView, SourceRegistry
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.edits.compare_and_swap import epoch_metadata, read
from restate_node.tools.ctl.errors import CtlError, UsageError
from restate_node.tools.ctl.output.sql_rows import read_answer
from restate_node.tools.ctl.settings import Credentials
from restate_node.types.execution.invocations import Failure, Outcome, Success
from restate_node.types.nodes import Role
from restate_node.types.partitions import KeyRange
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest
from restate_node.wire.pb.methods import ClusterCtrlSvc

_pa: Any = _pyarrow
Document = TypeVar("Document")

SILENCE_S_MAX: Final = 120.0
ERROR_BYTES_MAX: Final = 300
_AFTER_CRASH: Final = "was shut down or removed"


class Endpoint:
    """One HTTP port of the old server. Methods raise CtlError."""

    def __init__(self, option: str, url: str, token: str | None, tls: Credentials) -> None:
        try:
            parts = urlsplit(url)
            if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
                raise ValueError("write http[s]://host:port, without a user or a password")
            self.host, port = parts.hostname, parts.port
            self._connection = (
                HTTPSConnection(self.host, port, timeout=SILENCE_S_MAX, context=_context(tls))
                if parts.scheme == "https"
                else HTTPConnection(self.host, port, timeout=SILENCE_S_MAX)
            )
        except (ValueError, OSError, HTTPException) as error:
            raise UsageError(f"{option}: {error}") from None
        self._name, self._scheme = f"{url} ({option})", parts.scheme
        self._prefix = parts.path.rstrip("/")
        self._headers = {"authorization": f"Bearer {token}"} if token else {}

    def close(self) -> None:
        self._connection.close()

    def at_port(self, port: int) -> str:
        """The URL of another port of this host."""
        return f"{self._scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{port}"

    def get(self, path: str, shape: type[Document]) -> Document:
        with self._asking("GET", path) as answer:
            return msgspec.json.decode(self._successful(answer).read(), type=shape)

    def query(self, text: str, columns: tuple[str, ...] = ()) -> Iterator[list[tuple[Any, ...]]]:
        """The rows of a query, in batches. A column that this release lacks is null."""
        with self._asking("POST", "/query", msgspec.json.encode({"query": text})) as answer:
            for batch in _pa.ipc.open_stream(self._successful(answer)):
                present = batch.schema.names
                values = [
                    _values(batch[name]) if name in present else [None] * len(batch)
                    for name in columns or present
                ]
                yield list(zip(*values, strict=True))
            answer.read()  # An answer that was cut off fails here.

    def rows(self, text: str) -> list[tuple[Any, ...]]:
        """All rows of a query with a small result."""
        return [row for batch in self.query(text) for row in batch]

    def result(self, invocation: str) -> Outcome | None:
        """The outcome of an ended invocation, from the ingress. None if that has none for it."""
        with self._asking("GET", f"/restate/invocation/{invocation}/output") as answer:
            # Only the invocation's own outcome has this header, and no error of a proxy.
            if answer.getheader("x-restate-id") != invocation:
                if answer.status not in (400, 404, 470):
                    raise self._refusal(answer)
                answer.read()
                return None
            if answer.status == 200:
                return Success(answer.read())
            failure = msgspec.json.decode(answer.read(), type=_FailureBody)
            return Failure(failure.code, failure.message, tuple(failure.metadata.items()))

    @contextmanager
    def _asking(self, method: str, path: str, body: bytes | None = None) -> Generator[HTTPResponse]:
        headers = self._headers | ({"content-type": "application/json"} if body else {})
        try:
            if body is not None:
                self.close()  # The server may have closed it while the last rows were processed.
            self._connection.request(method, self._prefix + path, body, headers)
            yield self._connection.getresponse()
        except (OSError, HTTPException) as error:
            reason = str(error) or type(error).__name__
            raise CtlError(f"cannot read the old server at {self._name}: {reason}") from None
        except (*UNDECODABLE, _pa.ArrowException) as error:
            text = f"{self._name} does not answer {path} as Restate's server does: {error}"
            raise CtlError(text) from None

    def _successful(self, answer: HTTPResponse) -> HTTPResponse:
        if answer.status != 200:
            raise self._refusal(answer)
        return answer

    def _refusal(self, answer: HTTPResponse) -> CtlError:
        text = answer.read(ERROR_BYTES_MAX).decode(errors="replace")
        if answer.status in (401, 403):
            text = "give its token with --from-token-file"
        elif _AFTER_CRASH in text:
            text = "a node was killed: unfreeze the old server, and stop it again with SIGTERM"
        return CtlError(f"the old server at {self._name} has answered {answer.status}: {text}")


class _FailureBody(msgspec.Struct):
    code: int
    message: str
    metadata: dict[str, str] = {}


class Version(msgspec.Struct):
    """The answer to `GET /version`."""

    version: str
    ingress_endpoint: str | None = None
    restate_node_version: str | None = None


class _Named(msgspec.Struct):
    id: str


class _Lists(msgspec.Struct):
    deployments: list[_Named] = []
    subscriptions: list[_Named] = []
    services: list[ServiceView] = []


@dataclass(frozen=True, slots=True)
class SourcePartitions:
    """What the old server's partitions do. Equal values mean that none has applied a record."""

    count: int
    is_working: bool
    why_not_stopped: str | None
    applied: frozenset[tuple[int, int]]
    unique_seeds: tuple[KeyRange, ...] = field(compare=False)


async def read_partitions(nodes: ClusterClient) -> SourcePartitions:
    """Ask the old server's nodes. Raises CtlError."""
    try:
        partitions = (await nodes.partition_table()).partitions
        request = QueryRequest(query="SELECT * FROM partition_state")
        pieces = await nodes.collect_from_any(ClusterCtrlSvc.Query, request, Role.ADMIN)
        rows = read_answer(one.encoded for one in pieces).objects()
        replicas = msgspec.convert(rows, list[SourceReplica])
        epochs = {number: await read(nodes, epoch_metadata(number)) for number in partitions}
    except (CtlError, msgspec.ValidationError) as error:
        raise CtlError(f"cannot read the old server's partitions (--from-node): {error}") from None
    frozen = [number for number, one in epochs.items() if one and one.leadership_policy.is_frozen]
    unique = {one.partition_id for one in replicas if "unique_random_seeds" in one.enabled_features}
    return SourcePartitions(
        len(partitions),
        is_working(partitions, replicas),
        why_not_stopped(partitions, frozen, replicas),
        frozenset((one.partition_id, one.applied_log_lsn) for one in replicas),
        tuple(one.key_range for number, one in partitions.items() if number in unique),
    )


def read_registry(admin: Endpoint) -> SourceRegistry:
    """The old server's deployments and services. Raises CtlError."""
    listed = admin.get("/deployments", _Lists).deployments
    deployments = [admin.get(f"/deployments/{one.id}", DeploymentView) for one in listed]
    return SourceRegistry(deployments, admin.get("/services", _Lists).services)


def read_subscriptions(admin: Endpoint) -> list[str]:
    """The ids of the old server's Kafka subscriptions. Raises CtlError."""
    return [one.id for one in admin.get("/subscriptions", _Lists).subscriptions]


def _values(column: Any) -> list[Any]:
    """The values of a column. Restate's times and durations are milliseconds."""
    return (column.cast("int64") if _pa.types.is_temporal(column.type) else column).to_pylist()


def _context(tls: Credentials) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.ca)
    if tls.certificate is not None:
        context.load_cert_chain(tls.certificate, tls.key)
    return context
