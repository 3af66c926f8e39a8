"""A service with a defective SDK must harm only its own invocations.

`service` sends random messages, `clients` call it and operate on its invocations, and `run` checks.
"""
