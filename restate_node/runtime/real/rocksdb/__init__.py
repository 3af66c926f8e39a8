"""`KeyValueStore` on RocksDB. `store` is the entry, and lists the traps of the binding.

The binding, `rocksdict`, has one main author and no source package. Only this package imports it,
and the files are RocksDB's own. If it were abandoned, we would first build wheels from its
repository, under a name of ours. If that became too costly, we would bind the calls of this package
to RocksDB's C API. Both keep the data as it is, and `tests/runtime/contracts` checks them. Another
engine comes last: snapshots and backups contain RocksDB's files, so it would need a new format and
a conversion.
"""
