"""The SDK's client for programs without asyncio. Its methods have the types of the SDK's."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, cast

from restate_node.client.api.node import EmbeddedNode

if TYPE_CHECKING:
    from restate import RestateClient
    from restate.client_types import RestateScopedClient

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class RunInThread(Protocol):
    """A function that runs a call in the node's thread and blocks.

    The call may wait for handlers.
    """

    def __call__(
        self, call: Callable[[EmbeddedNode], Awaitable[Result]], /, *, needs_handlers: bool = False
    ) -> Result: ...


class _BlockingProxy:
    """Wraps the `_call` and `_send` methods of an async client, and blocks until each returns."""

    def __init__(self, run: RunInThread, client_of: Callable[[EmbeddedNode], Any]) -> None:
        self._run = run
        self._client_of = client_of

    if not TYPE_CHECKING:  # A type checker would accept any misspelt name.

        def __getattr__(self, name: str) -> Callable[..., Any]:
            if not name.endswith(("_call", "_send")):
                raise AttributeError(f"the client has no method {name!r}")

            def call(*arguments: Any, **named: Any) -> Any:
                return self._run(
                    lambda node: getattr(self._client_of(node), name)(*arguments, **named),
                    needs_handlers=name.endswith("_call"),
                )

            return call


def _waiting(
    method: Callable[Concatenate[Any, Arguments], Awaitable[Result]],
) -> Callable[Concatenate[Any, Arguments], Result]:
    """Return the async method unchanged, but typed as a blocking method for the type checker."""
    return cast(Any, method)


class BlockingScopedClient(_BlockingProxy):
    """The blocking form of the SDK's client for a scope."""

    if TYPE_CHECKING:
        service_call = _waiting(RestateScopedClient.service_call)
        service_send = _waiting(RestateScopedClient.service_send)
        object_call = _waiting(RestateScopedClient.object_call)
        object_send = _waiting(RestateScopedClient.object_send)
        workflow_call = _waiting(RestateScopedClient.workflow_call)
        workflow_send = _waiting(RestateScopedClient.workflow_send)


class BlockingClient(_BlockingProxy):
    """The blocking form of `restate.RestateClient`."""

    if TYPE_CHECKING:
        service_call = _waiting(RestateClient.service_call)
        service_send = _waiting(RestateClient.service_send)
        object_call = _waiting(RestateClient.object_call)
        object_send = _waiting(RestateClient.object_send)
        workflow_call = _waiting(RestateClient.workflow_call)
        workflow_send = _waiting(RestateClient.workflow_send)
        generic_call = _waiting(RestateClient.generic_call)
        generic_send = _waiting(RestateClient.generic_send)

    def scope(self, scope: str) -> BlockingScopedClient:
        """The client for calls within a scope."""
        return BlockingScopedClient(self._run, lambda node: self._client_of(node).scope(scope))
