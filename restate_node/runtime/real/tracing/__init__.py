"""Traces over OTLP. Only a node with an endpoint imports this package, and OpenTelemetry."""

import os

# grpcio reads these when it is imported. Its handlers for a fork would delay the start of each
# query process, and its own log lines would go to standard error in another format.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
