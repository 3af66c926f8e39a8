"""What a node serves on its ports. `control_endpoints` composes the servers, and the other modules
give them their security, status, rows and metrics.
"""
