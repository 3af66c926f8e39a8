"""The ports on a real machine. Only `node` chooses them.

sockets/        listeners, TLS, the transport between nodes
http/           the server behind all ports
control_plane/  gRPC, `/health` and `/metrics`
services/       clients for the services of users
rocksdb/        the stores of `disk`
objects/        object stores
tracing/        exporters of spans
host/           the limits of the machine
"""
