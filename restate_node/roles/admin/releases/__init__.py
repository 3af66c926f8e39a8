"""Routes calls and moves invocations when an application of connected workers gets a new version.

    reconciler         sends new calls to the version that the state machine chooses
    declarations       stores the rules and schedules that the tasks of that version declare
    drain              moves or pauses the invocations of versions without workers
    waiting_objects    tells the failure hook when objects wait for a rollback
    blocked_schedules  lets schedules run again that a paused run of earlier code blocks

`node.admin_services.releases` starts the reconciler at the first worker that a node hears of.
"""
