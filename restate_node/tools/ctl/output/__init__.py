"""What `restatectl` prints: columns declared once for a table and for JSON, times, and progress."""
