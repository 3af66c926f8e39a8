"""Decisions about workers: the processes that dial a node and run handlers.

slots           which worker of a node gets an attempt, and which claim gets a free slot
load_balancing  at which nodes a leader claims slots
versions        the state machine of an application's versions, and its policies
releases        the versions in the registry, and who owns a service
rollout         where the calls and open invocations of a connected application go
draining        the passes that move or pause those invocations

Each module names its driver.
"""
