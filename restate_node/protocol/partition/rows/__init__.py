"""The rows of a partition, and transactions. Each `*_table` module owns one kind of row."""
