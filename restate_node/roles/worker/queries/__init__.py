"""The rows of a partition for SQL, page by page. `introspection` is the entry."""
