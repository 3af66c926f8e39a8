"""Which processes of an embedded application run the handlers."""

from __future__ import annotations

import msgspec
import pytest

from restate_node.protocol.workers.code_versions import VERSIONS_MAX, Code, CodeHistory, Process


def code(
    jobs: str, services: str = "Mail Shop", program: str = "web.py", label: str | None = None
) -> Code:
    return Code(
        label, {"jobs.py": jobs, program: "same"}, program, dict.fromkeys(services.split(), "")
    )


class Node:
    """Lets processes join and leave. `serving` names those that get attempts."""

    def __init__(self) -> None:
        self.history, self.linked = CodeHistory(), dict[str, Process]()

    def join(self, name: str, offered: Code, since: int | None = None) -> str:
        self.linked[name] = self.history.identify(offered, since)
        return self.serving()

    def leave(self, name: str) -> str:
        del self.linked[name]
        return self.serving()

    def serving(self) -> str:
        history = self.history
        if (version := history.choose(list(self.linked.values()))) is not None:
            history.make_current(version)
        usable = {name for name, one in self.linked.items() if not history.is_replaced(one)}
        return " ".join(sorted(name for name in usable if self.linked[name].version is version))


def test_replaced_code_never_runs_again() -> None:
    """Goal: neither in a reload nor after the node's restart. How: a reloader's parent."""
    node = Node()
    assert node.join("parent", code("1")) == "parent"
    since = node.linked["parent"].since
    assert node.join("child", code("2")) == "child"
    assert node.leave("child") == ""
    restarted = Node()
    restarted.history = msgspec.json.decode(msgspec.json.encode(node.history), type=CodeHistory)
    assert restarted.join("parent", code("1"), since) == ""


def test_older_code_runs_only_alone() -> None:
    """Goal: a restarted old worker takes nothing over. How: it waits, then it is alone."""
    node = Node()
    node.join("blue", code("1"))
    node.join("green", code("2"))
    assert node.join("blue again", code("1")) == "green"
    assert node.leave("green") == "blue again"
    assert node.join("green", code("2")) == "green"
    assert node.leave("green") == ""


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (code("1", "Mail", "cron.py"), "other web"),
        (code("2", "Mail", "cron.py"), "web"),
        (code("2", "Mail"), "other"),
        (code("2", "Mail", "cron.py", label="release"), "other"),
        (code("2", "Mail Shop Stock", "worker.py"), "other"),
        (code("!2"), "other web"),
        (code("!1"), "other"),
    ],
    ids=["script", "new script", "release", "named", "more", "preloaded", "unknown code"],
)
def test_a_second_process(other: Code, expected: str) -> None:
    """Goal: only a release takes a service away, and code that is older than its files is no new
    version. How: a table.
    """
    node = Node()
    node.join("web", code("1"))
    assert node.join("other", other) == expected


def test_a_name_stands_for_the_sources() -> None:
    """Goal: and the history is bounded. How: one name for two sources, then many versions."""
    node = Node()
    node.join("a", code("1", label="v1"))
    assert node.join("b", code("2", label="v1")) == "a b"
    for number in range(2 * VERSIONS_MAX):
        node.history.identify(code(str(number)), None)
    assert len(node.history.versions) <= VERSIONS_MAX + 1 and node.serving() == "a b"
