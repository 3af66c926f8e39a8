"""The copies in an object store: snapshots and backups."""
