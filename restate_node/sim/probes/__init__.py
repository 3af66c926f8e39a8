"""Probes inside the product. They record states that clients cannot see."""
