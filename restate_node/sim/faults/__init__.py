"""What goes wrong: `nemesis` plans faults within a `budget`, and `injection` causes them."""
