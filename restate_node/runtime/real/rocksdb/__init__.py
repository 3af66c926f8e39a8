"""`KeyValueStore` on RocksDB. `store` is the entry, and lists the traps of the binding."""
