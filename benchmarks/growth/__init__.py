"""Whether costs grow with what a node keeps, or with the size of one piece of work."""
