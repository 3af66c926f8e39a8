"""Every option does something: code other than its validation and its printing reads it. And each
reader of an option that a running node applies follows its changes.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from inspect import get_annotations
from typing import Annotated, Any

from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import Table, duration, entries, reloaded_keys, walk
from tests.conventions.sources import Source, of_package
from tests.conventions.typed_reads import typed_reads

NO_READERS = (
    "restate_node/types/options/validation.py",
    "restate_node/node/config/",
    "restate_node/sim/",
)
RESOLUTION = "restate_node/node/config/resolution.py"
"""It derives other options, such as addresses, from those that it reads."""
ONLY_CHECKED = "aws-allow-http"
"""Its whole effect is that the validation accepts an endpoint."""
LIVE_READERS = {
    # They get the options from `LiveSettings.follow` or `part`.
    "node/serving/ingress_api.py": ("ingress.", "worker.invoker.concurrent-invocations-limit"),
    "node/process/log_setup.py": ("log-filter",),
    "node/embedded/process.py": ("log-filter",),
    "node/hosted_roles/admin.py": ("admin.concurrent-api-requests-limit",),
    "node/hosted_roles/http_ingress.py": ("ingress.concurrent-api-requests-limit",),
    "node/hosted_roles/worker.py": ("worker.invoker.concurrent-invocations-limit",),
    "runtime/real/services/transport.py": ("worker.invoker.concurrent-invocations-limit",),
    "runtime/real/sockets/certificates.py": ("tls.",),
    "types/execution/handler_caps.py": ("max-", "default-retry-policy."),
    "types/execution/schema.py": ("default-", "worker.invoker.inactivity", "worker.invoker.abort"),
    # They read the live value at each use, and their waits end when it changes, or within seconds.
    "node/serving/port_security.py": ("trusted-networks",),
    "node/__main__.py": ("log-filter",),  # Only `--check-config` does.
    "node/serving/admin_api.py": ("admin.allowed-hosts",),
    "node/core.py": ("workers.overflow",),
    "node/worker_gateway/apis.py": ("ingress.concurrent-api-requests-limit",),
    "node/admin_services/releases.py": ("workers.move-after",),
    "roles/admin/rest/views.py": ("default-retry-policy.",),
    "roles/http_ingress/ingestion.py": ("ingress.ingestion-api.",),
    "roles/worker/invoker/": ("default-retry-policy.",),  # Resolved for each attempt.
    "roles/worker/backup/": ("backup.",),
    "protocol/backup/scheduling.py": ("backup.",),
    "roles/worker/leader/log_trimmer.py": (
        "worker.snapshots.",
        "worker.trim-delay-interval",
        "worker.replica-replacement-delay",
    ),
    "protocol/controller/absences.py": ("worker.replica-replacement-delay",),
    "protocol/snapshot_policy.py": ("worker.snapshots.",),
    "roles/worker/snapshots/snapshotter.py": ("worker.snapshots.",),
    "testing/machines.py": ("worker.replica-replacement-delay",),  # It only sets a default.
    # Each reload runs them, or builds them again.
    "node/reloading/": ("",),
    "protocol/access/": ("auth.", "trusted-networks", "ingress.allowed", "admin.allowed"),
    "runtime/real/jwt_verifier.py": ("auth.jwt.",),
    "types/options/": ("",),
}
"""The code that reads reloaded options, and the beginnings of their keys. Add a reader only after
you have made it follow `LiveSettings`: a value that it keeps from the start would not change.
"""


def fields_of(options: Any, path: str = "") -> Iterator[tuple[str, tuple[str, str]]]:
    """Dotted key, and class and field, of everything below `options`, tables included."""
    for entry in entries(type(options)):
        key = path + entry.key
        *_, owner = (one for one in type(options).__mro__ if entry.name in get_annotations(one))
        yield key, (owner.__name__, entry.name)
        if isinstance(entry.about, Table):
            between = "-" if entry.about.prefix else "."
            yield from fields_of(getattr(options, entry.name), key + between)


@cache
def reads() -> dict[str, set[tuple[str, str]]]:
    """For each file, class and field of each read that has an effect."""
    words = ("ptions", "NodeCore", "NodeContext")
    sources = [one for one in of_package() if any(word in one.text for word in words)]
    found = typed_reads(sources)
    return {
        path: places
        for path, places in found.items()
        if not path.startswith(NO_READERS) or path == RESOLUTION
    }


def unread(options: Any) -> list[str]:
    """Keys of the options that nothing reads."""
    followed = {about.follows for _, about, _ in walk(options)}  # other options get these values
    places = [(key, place) for key, place in fields_of(options) if key not in followed]
    read = set[tuple[str, str]]().union(*reads().values())
    return [key for key, place in places if place not in read and not key.endswith(ONLY_CHECKED)]


def test_every_option_is_read() -> None:
    """Goal: no option is a stub. How: find a read of each field of each option class."""
    assert unread(NodeOptions()) == []


def test_reloaded_options_have_only_live_readers() -> None:
    """Goal: no code keeps such an option from the start. How: compare all reads with the table."""
    reloaded = set(reloaded_keys(NodeOptions()))
    keys = {place: key for key, place in fields_of(NodeOptions()) if key in reloaded}
    found = {
        (path.removeprefix("restate_node/"), keys[place])
        for path, places in reads().items()
        for place in places & keys.keys()
        if path != RESOLUTION
    }
    listed = {
        reader: {one for one in found if one[0].startswith(reader) and one[1].startswith(starts)}
        for reader, starts in LIVE_READERS.items()
    }
    assert found.difference(*listed.values()) == set()
    assert [reader for reader, own in listed.items() if not own] == []


@dataclass(frozen=True, slots=True)
class Dead:
    """Other option classes have a field of this name, too."""

    connect_timeout_ms: Annotated[int, duration("Nothing reads it.")] = 1


def test_the_rule_notices() -> None:
    """Goal: the rule has teeth. How: an option whose name is read, but of another class."""
    assert unread(Dead()) == ["connect-timeout"]


def test_reads_have_the_class_of_their_object() -> None:
    """Goal: the rule tells fields of the same name apart. How: one file with each kind."""
    text = """
class Inner:
    limit: int
class Outer:
    limit: int
    inner: Inner | None
class User:
    def __init__(self, outer: Outer) -> None:
        self.mine = outer.inner
    def use(self) -> None:
        return self.mine.limit
"""
    source = Source("a.py", text)
    found = typed_reads([source])["a.py"]
    assert found == {("Outer", "inner"), ("User", "mine"), ("Inner", "limit")}
