"""Runs before each handler of the admin port: checks the role of its path, and audits a change.

A request is a change if its method is not GET, and its path needs more than the role read.
A request that came through the port for nodes has a `ProxiedCaller` caller in place of a token.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from restate_node.access.audit import AuditRecord, address_of, audited
from restate_node.access.auth_middleware import AccessDenied, AuthContext, Authenticator
from restate_node.protocol.access.principals import Denial, Principal
from restate_node.roles.admin.rest.json_bodies import (
    ErrorResponse,
    Handler,
    answering,
    json_response,
)
from restate_node.roles.admin.rest.routes import AdminRoute
from restate_node.runtime.asgi import Scope
from restate_node.types.cluster.access import AccessRole

_AUTH_CONTEXT: Final = "restate.auth"
_CHANGE: Final = "restate.change"
RELAYED: Final = "restate.relayed"


@dataclass(frozen=True, slots=True)
class ProxiedCaller:
    """A caller that was admitted at the fabric port. The ASGI scope has it under `RELAYED`."""

    principal: Principal
    operator: str
    """The caller's name, as the invocations that it changes record it."""
    claims: dict[str, str]
    """What the caller says about itself, for the audit trail."""


def guarded(path: AdminRoute, authenticator: Authenticator) -> Handler:
    """Wrap a route's handler, so that it checks the caller's access role, and audits changes."""
    handler = answering(path.handler)
    is_change = path.method != "GET" and path.role not in (None, AccessRole.READ)

    async def answer(request: Request) -> Response:
        auth = request.scope[_AUTH_CONTEXT] = _auth(authenticator, request.scope)
        if path.role is not None and (refusal := _refusal(auth, path.role)) is not None:
            return refusal
        if not (is_change or path.is_audited):
            return await handler(request)
        with audited(_change(path, request, auth)) as change:
            request.scope[_CHANGE] = change
            response = await handler(request)
            change.result = "ok" if response.status_code < 400 else "failed"
            change.details["status"] = response.status_code
            return response

    return answer


def closed(authenticator: Authenticator, scope: Scope) -> Response | None:
    """Refuse a request for an unknown path, unless the caller has the access role `read`.

    Returns None for such callers: only they may learn that a path does not exist.
    """
    return _refusal(_auth(authenticator, scope), AccessRole.READ)


def forbidden(authenticator: Authenticator, scope: Scope, objection: str) -> Response:
    """Refuse a cross-origin request with 403, regardless of the caller's access role."""
    authenticator.authenticate(scope).report(Denial(403, objection))
    return json_response(403, ErrorResponse(objection))


def auth_of(request: Request) -> AuthContext:
    """The caller of a request that has passed its guard."""
    return request.scope[_AUTH_CONTEXT]


def operator_of(request: Request) -> str:
    """The caller's name for an invocation's list of operations.

    A caller without a name is identified by its address.
    """
    if (relayed := _relayed(request.scope)) is not None:
        return relayed.operator
    auth = auth_of(request)
    return auth.name or f"{auth.who}@{address_of(request.scope)}"


def audit(request: Request, *targets: str, **details: object) -> None:
    """Add targets and details to the request's audit record. Never pass payloads or secrets."""
    change: AuditRecord = request.scope[_CHANGE]
    change.targets += targets
    change.details |= {name: value for name, value in details.items() if value}


def _relayed(scope: Scope) -> ProxiedCaller | None:
    return scope.get(RELAYED)


def _auth(authenticator: Authenticator, scope: Scope) -> AuthContext:
    relayed = _relayed(scope)
    return (
        authenticator.authenticate(scope)
        if relayed is None
        else AuthContext(authenticator, scope, relayed.principal, [], authenticator.mode)
    )


def _change(path: AdminRoute, request: Request, auth: AuthContext) -> AuditRecord:
    via = "page" if "origin" in request.headers else "admin-api"
    what = path.name or f"{path.method} {path.path}"
    change = AuditRecord(
        auth.who, address_of(request.scope), via, what, [*request.path_params.values()]
    )
    if (relayed := _relayed(request.scope)) is not None:
        change.via = "restatectl"
        change.details |= relayed.claims
    return change


def _refusal(auth: AuthContext, role: AccessRole) -> Response | None:
    try:
        auth.require(role)
    except AccessDenied as denied:
        headers = dict([denied.header])
        return json_response(denied.status, ErrorResponse(str(denied)), headers)
    return None
