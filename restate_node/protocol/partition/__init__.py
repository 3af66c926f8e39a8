"""The state machine of a partition: `apply` turns a record into changed rows and effects. Each
`*_table` module owns one kind of row. `roles.worker.replica` drives it.
"""
