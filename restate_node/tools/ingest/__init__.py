"""`restate-ingest`: reads Kafka topics, and sends their records to a node."""
