"""Sockets below HTTP: listening, TLS, choosing the protocol of a connection, and the frames
between nodes.
"""
