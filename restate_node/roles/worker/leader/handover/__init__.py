"""The handover of running steps from a partition's former leader to its new one.

    reports   what a term has written for its runs, until it is applied or the successor has it
    outgoing  the former leader, which keeps its attempts until their steps have ended
    incoming  the new leader, which takes their reports, and defers their invocations meanwhile

`protocol.invocation.handover` decides, and describes both sides.
"""
