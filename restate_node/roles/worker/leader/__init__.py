"""What only the leader of a partition does. `election` makes a replica the leader, and `work`
starts the rest: timers, the outbox, schedules, ingestion and trimming.
"""

from restate_node.former_paths import former_names

__getattr__ = former_names(__name__)
