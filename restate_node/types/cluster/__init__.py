"""What the nodes of a cluster share: metadata, configuration, hosts, secrets and tokens."""
