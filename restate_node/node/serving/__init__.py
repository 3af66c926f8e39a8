"""The services and pages on a node's ports.

`control_endpoints` composes the servers, and the other modules give them their security, status,
rows and metrics.
"""
