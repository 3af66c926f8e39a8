"""Checks whether other code fits the journals of invocations, and moves those that it fits.

    checks             one page of a check or of a move
    invocation_reader  lists invocations, and reads their journals from the leaders
    replayer           sends a journal to the code, and gives the verdict
    mismatches         pauses what changed code no longer fits
    deployment_usage   what needs each deployment

An admin node keeps nothing between two pages.
"""
