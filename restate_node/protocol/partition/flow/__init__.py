"""Flow control within a partition: rules, counters, queues, and which call starts next."""
