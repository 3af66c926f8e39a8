"""Calls the methods of `DeploymentsSvc`, for `restatectl deployments` and `invocations export`."""

from __future__ import annotations

from typing import Final

from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.errors import CtlError
from restate_node.types.messages.grpc_methods import Request, UnaryMethod
from restate_node.types.nodes import Role
from restate_node.wire.pb.deployments_pb2 import Answer

TIMEOUT_MS: Final = 10 * 60 * 1000
"""The timeout of a page. The node limits each replay and each request to a leader, but a page may
have many of them."""


async def ask(
    cluster: ClusterClient, method: UnaryMethod[Request, Answer], request: Request
) -> bytes:
    """Call the method on one admin node after another, and return the JSON of the first answer.

    Raises CtlError.
    """
    try:
        return (await cluster.try_each(method, request, Role.ADMIN, TIMEOUT_MS)).json
    except CallsFailed as failed:
        for failure in failed.failures:
            if failure.final:
                raise CtlError(failure.details) from None
        raise
