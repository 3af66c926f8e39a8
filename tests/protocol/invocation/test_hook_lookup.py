"""Which hook a handler has, and why one cannot be used."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.hooks import find_hook, hook_name, hook_problems
from restate_node.types.execution.schema import (
    Deployment,
    Handler,
    HandlerDefaults,
    HttpVersion,
    ProtocolMode,
    Schema,
    Service,
)
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import Version
from restate_node.types.options.node import NodeOptions

DEFAULTS = HandlerDefaults.of(NodeOptions(default_on_failure="Pager/default"))


def service(
    name: str, kind: TargetKind, hook: str | None = None, revision: int = 1, **own: str | None
) -> Service:
    def metadata(hook: str | None) -> dict[str, str]:
        return {} if hook is None else {"on-failure": hook}

    handlers = {n: Handler(name=n, kind=kind, metadata=metadata(h)) for n, h in own.items()}
    return Service(
        name=name,
        type=kind.service_type,
        revision=revision,
        handlers=handlers,
        metadata=metadata(hook),
    )


def deployment(name: str, *services: Service) -> Deployment:
    return Deployment(
        id=name,
        uri=f"http://{name}/",
        mode=ProtocolMode.BIDIRECTIONAL,
        http_version=HttpVersion.HTTP_2,
        services={one.name: one for one in services},
    )


OLD = deployment(
    "old",
    service("Shop", TargetKind.SERVICE, "Pager/old", pay=None, gone=None, lost="Pager/lost"),
    service("Pager", TargetKind.SERVICE, "Alerts/failed", 0, gone=None),
)
NEW = deployment(
    "new",
    service("Shop", TargetKind.SERVICE, "Alerts/failed", 2, pay=None, own="Pager/page", off=""),
    service("Pager", TargetKind.SERVICE, page=None),
    service("Alerts", TargetKind.OBJECT_EXCLUSIVE, failed=None),
    service("Order", TargetKind.WORKFLOW_RUN, run=None),
)
SCHEMA = Schema(Version(1), {"old": OLD, "new": NEW})


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("Shop/pay", "Alerts/failed"),
        ("Shop/own", "Pager/page"),
        ("Shop/off", ""),
        ("Shop/gone", "Alerts/failed"),
        ("Shop/lost", "Pager/lost"),
        ("Shop/unknown", "Alerts/failed"),
        ("Pager/gone", "Alerts/failed"),
        ("Order/run", "Pager/default"),
        ("Unknown/run", "Pager/default"),
    ],
)
def test_which_hook_applies(path: str, expected: str) -> None:
    """Goal: handler, service, option; also for handlers that were removed."""
    name, _, handler = path.partition("/")
    assert hook_name(SCHEMA, DEFAULTS, Target(TargetKind.SERVICE, name, handler)) == expected


@pytest.mark.parametrize(
    ("name", "target"),
    [
        ("Pager/page", "Pager/page"),
        ("Alerts/failed", "Alerts/Shop/failed"),
        ("Alerts/a/b/failed", "Alerts/a/b/failed"),
    ],
)
def test_where_events_go(name: str, target: str) -> None:
    """Goal: an object without a key gets the name of the failing service."""
    assert str(find_hook(SCHEMA, DEFAULTS, name, "Shop").target) == target


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("Pager", "write Service/handler"),
        ("Pager/\x1b[2J\n", "register it first"),
        ("Pager/key/page", "leave out the key"),
        ("Order/run", "name a service or an object"),
    ],
)
def test_hooks_that_cannot_be_used(name: str, remedy: str) -> None:
    """Goal: one printable line with the remedy, for metadata and for the option."""
    named = service("Cart", TargetKind.SERVICE, add=name)
    [of_service] = hook_problems(SCHEMA, HandlerDefaults(), [named])
    [of_option] = hook_problems(SCHEMA, HandlerDefaults(on_failure=name), [])
    assert " of Cart " in of_service and " of default-on-failure " in of_option
    assert remedy in of_service and of_service.isprintable()
