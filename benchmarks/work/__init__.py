"""The work of a call: a real node in virtual time, and the counter of its work."""
