"""Decides which version of an application gets a call. Begin with `rollback`, which has the rules.

application   what the registry stores of an application
availability  the order of the versions, and the state of their workers
releases      how a worker, a command or the controller changes the registry
rollout       where new calls and open invocations go
draining      the passes that move or pause those invocations
"""
