"""The ports through which a node meets the world, and tools for code on the event loop: tasks,
timeouts, watches, budgets. `real` and `simulated` implement each port.
"""
