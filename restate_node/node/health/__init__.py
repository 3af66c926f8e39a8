"""Watches the disk and the readiness of a running node, and reacts when the node is unhealthy."""
