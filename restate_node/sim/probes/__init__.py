"""Probes inside the product. They record states that clients cannot see."""

from restate_node.former_paths import former_names

__getattr__ = former_names(__name__)
