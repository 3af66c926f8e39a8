"""Clients for the services of users: HTTP/2, HTTP/1.1 and AWS Lambda. `transport` is the entry."""
