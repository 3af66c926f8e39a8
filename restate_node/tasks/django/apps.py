"""The app config for `INSTALLED_APPS`. Without it, the app's label would be `django`."""

# pyright: reportMissingTypeStubs=false

import sys

from django.apps import AppConfig

from restate_node.tasks.node_access import ACCESS


class RestateNodeConfig(AppConfig):
    name = "restate_node.tasks.django"
    label = "restate_node"

    def ready(self) -> None:
        ACCESS.opener = _open_node


def _open_node() -> None:
    """Open the node for `delay`, if `TASKS` names exactly one. A test must not send its jobs to the
    developer's worker, so nothing is opened in Django's test environment.
    """
    from restate_node.tasks.django.backend import served_nodes

    has_outbox = hasattr(sys.modules.get("django.core.mail"), "outbox")
    if (
        not (has_outbox and "django.test.utils" in sys.modules)
        and len(nodes := served_nodes()) == 1
    ):
        nodes[0].open_node()
