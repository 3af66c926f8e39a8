"""Decides whether replicas have the same rows: their canonical form, hashes, and the verdict."""
