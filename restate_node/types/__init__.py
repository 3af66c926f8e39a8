"""Nouns: ids, nodes, partitions, records of the log, metrics. Values without behaviour of their
own; no clock, no random numbers, no input or output.

    log/        positions, records, chains, replication
    execution/  invocations, journals, deployments, rules, schedules
    messages/   what nodes and processes send to each other
    options/    the configuration of a node
"""
