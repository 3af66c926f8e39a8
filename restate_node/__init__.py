"""The server of a Restate cluster in Python: durable execution on a replicated log."""

from typing import TYPE_CHECKING

from restate_node._compat.former_paths import keep_former_paths
from restate_node.import_hook import after_import
from restate_node.installation import check_distributions, installed
from restate_node.version import RESTATE_VERSION as RESTATE_VERSION
from restate_node.version import __version__ as __version__
from restate_node.version import is_python_optimized as is_python_optimized
from restate_node.version import version_line as version_line

if TYPE_CHECKING:
    from restate_node.client import connect as connect
    from restate_node.client import embedded as embedded
    from restate_node.client import should_stop as should_stop
    from restate_node.client import stream as stream
    from restate_node.tasks import Tasks as Tasks
    from restate_node.tasks import current_job as current_job

if not TYPE_CHECKING:  # A type checker would accept any misspelt name.

    def __getattr__(name: str) -> object:
        """Import the public names at their first use: nodes and commands do not need them."""
        if name in ("Tasks", "current_job"):
            from restate_node import tasks

            return getattr(tasks, name)
        if name not in ("embedded", "connect", "should_stop", "stream"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from restate_node import client

        return getattr(client, name)


def _number_steps() -> None:
    """Patch the SDK to number its steps. This happens at the SDK's import, because a service over
    HTTP calls nothing of ours before its first step.
    """
    from restate_node.sdk import patches

    patches.number_steps()


check_distributions(installed())
keep_former_paths(__name__)
after_import("restate.server_context", _number_steps)
