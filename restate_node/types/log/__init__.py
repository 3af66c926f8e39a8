"""The nouns of the replicated log: positions, records, chains, replication, storage states."""
