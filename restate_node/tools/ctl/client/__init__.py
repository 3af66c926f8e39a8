"""How `restatectl` reaches a cluster: addresses, TLS, and the choice of a node for each request."""
