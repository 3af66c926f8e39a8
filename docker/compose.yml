# Three nodes and an S3 store, with the names, variables and ports of Restate's three-node compose file.
#
#   docker compose -f docker/compose.yml up --build --wait
#
# Any one node may fail. Each has all five roles, which is the default of a node.
# compose.workers.yml adds workers that dial in.

x-environment: &environment
  RESTATE_CLUSTER_NAME: "restate-cluster"
  RESTATE_LOG_FILTER: "restate=info"
  RESTATE_DEFAULT_REPLICATION: 2
  RESTATE_METADATA_CLIENT__ADDRESSES: '["http://restate-1:5122","http://restate-2:5122","http://restate-3:5122"]'
  RESTATE_WORKER__SNAPSHOTS__DESTINATION: "s3://restate/snapshots"
  RESTATE_WORKER__SNAPSHOTS__SNAPSHOT_INTERVAL_NUM_RECORDS: "1000"
  RESTATE_WORKER__SNAPSHOTS__AWS_REGION: "local"
  RESTATE_WORKER__SNAPSHOTS__AWS_ENDPOINT_URL: "http://minio:9000"
  RESTATE_WORKER__SNAPSHOTS__AWS_ALLOW_HTTP: "true"
  RESTATE_WORKER__SNAPSHOTS__AWS_ACCESS_KEY_ID: "minioadmin"
  RESTATE_WORKER__SNAPSHOTS__AWS_SECRET_ACCESS_KEY: "minioadmin"

x-node: &node
  image: ${RESTATE_IMAGE:-localhost/restate-node:latest}
  build:
    context: ..
    dockerfile: docker/Dockerfile
  # Each node writes below a directory with its own name.
  volumes:
    - restate-data:/restate-data

services:
  restate-1:
    <<: *node
    ports:
      - "8080:8080"  # clients
      - "9070:9070"  # admin
      - "5122:5122"  # nodes, restatectl, metrics
    environment:
      <<: *environment
      RESTATE_NODE_NAME: "restate-1"
      RESTATE_FORCE_NODE_ID: 1
      # Other nodes and restatectl must reach a node at this address, also from another container.
      RESTATE_ADVERTISED_ADDRESS: "http://restate-1:5122"
      RESTATE_AUTO_PROVISION: "true"  # on one node only: it founds the cluster

  restate-2:
    <<: *node
    ports:
      - "28080:8080"
      - "29070:9070"
      - "25122:5122"
    environment:
      <<: *environment
      RESTATE_NODE_NAME: "restate-2"
      RESTATE_FORCE_NODE_ID: 2
      RESTATE_ADVERTISED_ADDRESS: "http://restate-2:5122"
      RESTATE_AUTO_PROVISION: "false"

  restate-3:
    <<: *node
    ports:
      - "38080:8080"
      - "39070:9070"
      - "35122:5122"
    environment:
      <<: *environment
      RESTATE_NODE_NAME: "restate-3"
      RESTATE_FORCE_NODE_ID: 3
      RESTATE_ADVERTISED_ADDRESS: "http://restate-3:5122"
      RESTATE_AUTO_PROVISION: "false"

  minio:
    image: ${S3_IMAGE:-quay.io/minio/minio}
    entrypoint: "/bin/sh"
    # Every directory is a bucket.
    command: "-c 'mkdir -p /data/restate && exec /usr/bin/minio server --quiet /data'"
    ports:
      - "9000:9000"

volumes:
  restate-data:
