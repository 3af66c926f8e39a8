"""SQL over the tables of a cluster. `engine` is the entry; DataFusion runs in a child process.

One task for each query sends it pages of rows (`query_run`). `planning` derives which partitions
and rows the query needs. If a partition cannot be read, the query fails. Where DataFusion would
answer wrongly, `corrections` rewrites the query, or `planning.traps` refuses it.
"""
