"""Answers the requests of ingresses and operators to the leader of a partition.

    request ─▶ the tables have the answer? ─yes─▶ reply
                   │no
                   ▼
               a record in the log ─▶ committed, or applied ─▶ reply

`handlers` maps each request to its function in `calls`, `control`, `streams`, `schedules` or
`ingestion`. These functions share the state of the term, which is in `context`.
"""
