"""The ingress: turns HTTP requests and ingestion streams into requests to leaders of partitions."""
