"""Clusters whose hosts have several members, and lose a whole host. `run` is one seed.

The members are ordinary simulated nodes, and the run starts them in place of the first member. So
it tests that copies count hosts. Tests with real processes cover `node.members`.
"""
