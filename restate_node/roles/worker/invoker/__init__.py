"""Runs the handlers of invocations at a partition's leader.

The invoker has one *run* for each active invocation, which lasts until the invocation completes,
suspends or pauses. A run makes one attempt, or more if they fail.
"""
