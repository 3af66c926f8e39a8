"""The decisions of the replicated log: order, quorums, seals, tails, repair and trimming.
`bifrost` and `roles.log_server` drive them.
"""
