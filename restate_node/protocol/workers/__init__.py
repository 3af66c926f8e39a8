"""Decisions about workers: the processes that dial a node and run handlers.

slots          which worker of a node gets an attempt, and which claim gets a free slot
spreading      at which nodes a leader claims slots
code_versions  which processes of an embedded application run the handlers
releases       the versions of a connected application in the registry, and who owns a service
attendance     which of them gets new calls as workers come and go, and which are abandoned
draining       what happens to the invocations of an abandoned version

`workers` drives the first two, `node.embedded` the third, `node.linking` the fourth, and
`roles.admin.releases` the last two.
"""
