"""`KeyValueStore` on RocksDB. `store` is the entry, and lists the traps of the binding."""

from restate_node.former_paths import former_names

__getattr__ = former_names(__name__)
