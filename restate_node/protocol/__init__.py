"""Decisions: state and an event go in, and a value that says what to do comes out. No clock, no
random numbers, no `async`. Each module names the driver that acts on its decisions.
"""
