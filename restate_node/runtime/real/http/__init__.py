"""The HTTP server behind all ports: it reads requests, and calls an ASGI application."""
