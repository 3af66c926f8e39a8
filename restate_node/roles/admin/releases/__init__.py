"""Follows the releases of applications whose workers dial in.

    keeper    watches the workers of all versions, and chooses the current one
    drain     moves or pauses the invocations of abandoned versions, and removes those

`node.releases` starts the keeper at the first worker that a node hears of.
"""
