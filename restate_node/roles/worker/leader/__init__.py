"""What only the leader of a partition does. `election` makes a replica the leader, and `duties`
starts the rest: timers, the outbox, schedules, ingestion and trimming.
"""
