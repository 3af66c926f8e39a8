"""The worker role: runs replicas of partitions. `manager` decides which ones run on this node.

replica/    what every replica does: read the log, and apply it to a store
leader/     what only the leader does: append, answer, fire timers, deliver messages
invoker/    the leader's calls to the services of users
queries/    rows for SQL
snapshots/  stores to and from the repository
"""
