"""The programs beside the server. They do not import each other, and no node imports them.

ctl/     `restatectl`
dev/     `restate-node dev`
ingest/  `restate-ingest`, which reads Kafka
"""
