"""Fault injection: `nemesis` plans faults within a `budget`, and `injection` causes them."""
