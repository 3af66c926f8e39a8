"""What each command of the log does to the rows of a partition. Each module ends with its table."""
