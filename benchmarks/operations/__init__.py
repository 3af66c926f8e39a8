"""What operators do to a running cluster: one module for each case, and what the cases share."""
