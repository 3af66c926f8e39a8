"""Methods of the control plane, as `protos/` declares them: name, request and response.

`restate_node/wire/pb/methods.py` lists all. `restatectl` calls them; a node adds their handlers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from google.protobuf.message import Message

USER_HEADER: Final = "x-restatectl-user"
COMMAND_HEADER: Final = "x-restatectl-command"
"""For the audit trail: who runs which command, without its arguments. Both are percent-encoded."""

Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)


@dataclass(frozen=True, slots=True)
class Method(Generic[Request, Response]):
    """The fields that unary and streaming methods share."""

    service: str
    """The service's name with its package, such as `restate.node_ctl_svc.NodeCtlSvc`."""
    name: str
    request: type[Request]
    response: type[Response]

    @property
    def path(self) -> str:
        return f"/{self.service}/{self.name}"


class UnaryMethod(Method[Request, Response]):
    """One request, one response."""

    __slots__ = ()


class StreamMethod(Method[Request, Response]):
    """One request, any number of responses."""

    __slots__ = ()
