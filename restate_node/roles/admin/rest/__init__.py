"""The admin API over HTTP: routes, their JSON, and the OpenAPI document."""
