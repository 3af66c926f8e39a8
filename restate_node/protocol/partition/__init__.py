"""The state machine of a partition: `apply` turns a record into changed rows and effects.
`roles.worker.replica` drives it. `invocation_index` orders the invocations for lists and counts.

    commands/     one function for each command
    invocations/  the life of an invocation
    flow/         queues, counters and rules
    rows/         each kind of row, and transactions
"""
