"""Nouns: ids, nodes, partitions, their commands, SQL tables, and the data format. Values without
behaviour of their own; no clock, no random numbers, no input or output.

    log/         positions, records, chains, replication
    execution/   invocations, journals, deployments, rules, schedules, streams
    cluster/     metadata, configuration, hosts, secrets, tokens
    workers/     links, tunnels, the embedded node
    archives/    snapshots and backups
    messages/    what nodes and processes send to each other
    options/     the configuration of a node
    monitoring/  metrics
    diagnosis/   facts and findings
    texts/       ids, times, durations and numbers as text
"""
