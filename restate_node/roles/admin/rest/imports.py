"""The routes behind `restatectl import`. They are not public: their bodies are log commands."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from starlette.requests import Request
from starlette.responses import Response

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.roles.admin.importer import Importer, ImportRefused, InvalidRecord
from restate_node.roles.admin.replay.checks import ReplayChecker, ReplayCheckError, refusing
from restate_node.roles.admin.rest.authorization import audit
from restate_node.roles.admin.rest.json_bodies import ApiError, json_response, read
from restate_node.roles.admin.rest.replays import address_of_code
from restate_node.roles.admin.rest.routes import AdminRoute
from restate_node.types.cluster.access import AccessRole
from restate_node.types.execution.replay_models import CheckDeployment
from restate_node.types.messages.imports import (
    DIGESTS_ROUTE,
    RECORDS_ROUTE,
    REPLAYS_ROUTE,
    DigestCursor,
    ImportBatch,
)


class ImportRoutes:
    """The handlers of `/internal/import`."""

    def __init__(self, importer: Importer, checks: ReplayChecker) -> None:
        self._importer = importer
        self._checks = checks

    def paths(self) -> list[AdminRoute]:
        role = AccessRole.ADMIN
        return [
            AdminRoute("POST", RECORDS_ROUTE, self._apply, "Import records", role=role),
            AdminRoute("POST", DIGESTS_ROUTE, self._digests, "Hash the stored rows", role=role),
            AdminRoute("POST", REPLAYS_ROUTE, self._replay, "Replay open journals", role=role),
        ]

    async def _apply(self, request: Request) -> Response:
        batch = await read(request, ImportBatch)
        audit(request, records=len(batch.records))
        with _answering():
            await self._importer.apply(batch)
        return Response(status_code=204)

    async def _digests(self, request: Request) -> Response:
        cursor = await read(request, DigestCursor)
        with _answering():
            return json_response(200, await self._importer.digests(cursor))

    async def _replay(self, request: Request) -> Response:
        """A page of a check. Calls that have not begun would only lengthen the downtime."""
        wanted = await read(request, CheckDeployment)
        with _answering(), refusing():
            address = address_of_code(self._checks, wanted)
            return json_response(200, await self._checks.check(address, wanted, only_begun=True))


@contextmanager
def _answering() -> Generator[None]:
    try:
        yield
    except InvalidRecord as error:
        raise ApiError(422, str(error)) from None
    except ReplayCheckError as error:
        raise ApiError(error.status, str(error)) from None
    except ImportRefused as error:
        raise ApiError(409, str(error)) from None
    except LeaderTimeout as error:
        raise ApiError(503, f"no leader answered: {error}; try again") from None
