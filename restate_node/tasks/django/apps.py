"""The entry of `INSTALLED_APPS`. Its default label would be `django`."""

# pyright: reportMissingTypeStubs=false

from django.apps import AppConfig


class RestateNodeConfig(AppConfig):
    name = "restate_node.tasks.django"
    label = "restate_node"
