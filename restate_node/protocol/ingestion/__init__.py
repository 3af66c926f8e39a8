"""The decisions of an ingestion stream. `roles.http_ingress.ingestion` drives them."""
