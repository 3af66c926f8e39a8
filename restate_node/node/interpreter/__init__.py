"""Changes how Python imports code in a node's processes, so that a node starts faster."""
