"""The gRPC services of an admin node that `restatectl` calls, and their messages."""
