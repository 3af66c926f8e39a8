"""The SQL tables and their columns."""
