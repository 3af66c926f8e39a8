"""The log as its users see it: append, read, find the tail, seal, trim, reconfigure. `log` is the
entry. It drives the decisions of `protocol.log`.
"""
