"""Decisions about workers: the processes that dial a node and run handlers.

slots          which worker of a node gets an attempt, and which claim gets a free slot
spreading      at which nodes a leader claims slots
code_versions  which processes of an embedded application run the handlers
releases       the versions of a connected application in the registry, and who owns a service

`workers` drives the first two, `node.embedded` the third, and `node.linking` the last.
"""
