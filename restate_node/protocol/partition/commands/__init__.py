"""What each command of the log does to the rows of a partition. `apply` chooses the function."""
