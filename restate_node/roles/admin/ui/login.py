"""Logs a browser in: it trades a token for a cookie that scripts cannot read.

The cookie holds the token itself. So nodes keep no sessions, and a login ends when its token
expires or is revoked, or when the browser closes.
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from restate_node.access.audit import AuditRecord, address_of, audited
from restate_node.access.auth_middleware import Authenticator
from restate_node.protocol.access.credentials import COOKIE, cookies_for
from restate_node.protocol.access.keyring import SIGNED_BYTES_MAX
from restate_node.protocol.access.principals import Principal
from restate_node.roles.admin.rest.authorization import auth_of
from restate_node.roles.admin.rest.json_bodies import ApiError, ErrorResponse, json_response, read
from restate_node.types.cluster.access import AccessRole
from restate_node.types.options.choices import AuthMode

_TOKEN: Final = re.compile(r"[\w.~+/=@-]+", re.ASCII)


class _Logout(msgspec.Struct, kw_only=True):
    root: Annotated[str, msgspec.Meta(pattern=r"\A/[\w./~%-]{0,256}\Z")] = "/"
    """The path of the admin API in the browser. Other programs behind a proxy get no cookie."""


class _Login(_Logout, kw_only=True):
    token: str


class LoginRoutes:
    """The handlers of login and logout, and what the web UI shows of its user."""

    def __init__(self, admin: Authenticator, calls: Authenticator) -> None:
        """Set the authenticators: `admin` for the admin API, `calls` for the web UI's calls."""
        self._admin = admin
        self._calls = calls

    async def log_in(self, request: Request) -> Response:
        wanted = await read(request, _Login)
        token = wanted.token.strip().removeprefix("Bearer ")
        caller = self._admin.identify(token.encode(errors="replace"))
        denial = caller.denial(AccessRole.READ)
        if denial is not None and (self._admin.is_enforcing or not isinstance(caller, Principal)):
            auth_of(request).report(denial)
            return json_response(denial.status, ErrorResponse(denial.reason), dict([denial.header]))
        if len(token) > SIGNED_BYTES_MAX or not _TOKEN.fullmatch(token):
            allowed = f"at most {SIGNED_BYTES_MAX} letters, digits and marks of base64"
            raise ApiError(400, f"this token does not fit into a cookie: use {allowed}")
        with audited(
            AuditRecord(caller.name, address_of(request.scope), "page", "log_in", [], "ok")
        ):
            return _with_cookie(request, wanted.root, token)

    async def log_out(self, request: Request) -> Response:
        return _with_cookie(request, (await read(request, _Logout)).root, "")

    def user(self, request: Request) -> dict[str, Any] | None:
        """Describe the caller and the `services` it may call. None if no port checks tokens."""
        if self._calls.mode is AuthMode.OFF:
            return None
        caller = self._calls.authenticate(request.scope).caller
        known = caller if isinstance(caller, Principal) else None
        return {
            "name": known and known.name,
            "roles": [role for role in AccessRole if known and role in known.roles],
            "services": known.services if known and self._calls.is_enforcing else None,
            "has_cookie": COOKIE in request.cookies,
        }

    def may(self, request: Request, role: AccessRole) -> bool:
        """Whether the user's requests with this role would be served."""
        authenticator = self._calls if role is AccessRole.INVOKE else self._admin
        return authenticator.authenticate(request.scope).may(role)


def _with_cookie(request: Request, root: str, token: str) -> Response:
    """A response that sets the login cookie, or deletes it if the token is empty.

    Whether the cookie is `Secure` depends on the `Origin` header, because a proxy may have
    terminated TLS.
    """
    is_secure = request.headers.get("origin", f"{request.scope['scheme']}:").startswith("https:")
    response = Response(status_code=204, headers={"cache-control": "no-store"})
    for name, value in cookies_for(token).items():
        if value or name == COOKIE or name in request.cookies:
            parts = [f"{name}={value}", f"Path={root}", "HttpOnly", "SameSite=Strict"]
            if is_secure:
                parts.append("Secure")
            if not value:
                parts.append("Max-Age=0")
            response.headers.append("set-cookie", "; ".join(parts))
    return response
