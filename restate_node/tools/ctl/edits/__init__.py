"""Changes that `restatectl` makes to metadata objects: read, check, change, compare and swap."""
