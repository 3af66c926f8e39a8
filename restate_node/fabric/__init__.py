"""Calls between nodes: handshake, links and lanes, and the router of requests."""
