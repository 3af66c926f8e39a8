"""The ports in memory, on an event loop whose time and order follow from a seed. They can fail as
real ones do. The simulator and `testing` use them.
"""
