"""What a node serves on its ports. `edges` composes the servers, and the other modules give them
their security, status, rows and metrics.
"""
