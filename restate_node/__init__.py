"""The server of a Restate cluster in Python: durable execution on a replicated log."""

import sys
from typing import TYPE_CHECKING

from restate_node.former_paths import keep_former_paths
from restate_node.import_hook import after_import
from restate_node.installation import check_distributions, installed

if TYPE_CHECKING:
    from restate_node.application import connect as connect
    from restate_node.application import embedded as embedded
    from restate_node.application import should_stop as should_stop
    from restate_node.application import stream as stream

__version__ = "0.6.0"

RESTATE_VERSION = "1.7.12"
"""The release of Restate whose interfaces and formats this node implements. Clients compare it."""


def is_python_optimized() -> bool:
    """Whether this interpreter was built with profile-guided optimization. Those of Debian and
    Ubuntu are, but they report the options of another build.
    """
    import sysconfig

    options = sysconfig.get_config_var("CONFIG_ARGS") or ""
    return "--enable-optimizations" in options or "deb_system" in sysconfig.get_scheme_names()


def version_line(program: str) -> str:
    """What `--version` prints: all that a report of a fault needs to name."""
    python = ".".join(map(str, sys.version_info[:3]))
    python += " with PGO" if is_python_optimized() else " without PGO"
    return f"{program} {__version__} (compatible with Restate {RESTATE_VERSION}, Python {python})\n"


if not TYPE_CHECKING:  # A type checker would accept any misspelt name.

    def __getattr__(name: str) -> object:
        """Import these at their first use: nodes and commands do not need them."""
        if name not in ("embedded", "connect", "should_stop", "stream"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from restate_node import application

        return getattr(application, name)


def _number_steps() -> None:
    """A service over HTTP calls nothing of ours before its first step."""
    from restate_node.runtime import sdk_hooks

    sdk_hooks.number_steps()


check_distributions(installed())
keep_former_paths(__name__)
after_import("restate.server_context", _number_steps)
