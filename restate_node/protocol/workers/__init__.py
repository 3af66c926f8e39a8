"""Decisions about workers: the processes that dial a node and run handlers.

slots           which worker of a node gets an attempt, and which claim gets a free slot
load_balancing  at which nodes a leader claims slots
leases          which worker may still run a step of an invocation
backpressure    how many attempts a worker takes
"""
