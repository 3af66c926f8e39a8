"""The start of a node. Begin at `order`."""
