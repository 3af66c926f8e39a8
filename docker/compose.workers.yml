# Adds workers that dial in to the cluster of compose.yml: two of the shop in examples/shop.
# README.md has the command that creates their token.

x-node: &node
  environment:
    # Only the containers reach this port. Beyond loopback it requires a token.
    RESTATE_WORKERS__BIND_PORT: "9072"
    RESTATE_AUTH__TOKENS_FILE: "/restate-data/tokens.toml"
    # The other ports stay as they are: open to the project's network.
    RESTATE_AUTH__MODE: "off"

services:
  restate-1: *node
  restate-2: *node
  restate-3: *node

  shop:
    image: localhost/shop:latest
    build:
      context: ..
      dockerfile: docker/Dockerfile.shop
    command:
      - --connect=http://restate-1:9072,http://restate-2:9072,http://restate-3:9072
      - --concurrency=8
    environment:
      RESTATE_AUTH_TOKEN: ${SHOP_TOKEN}
    restart: unless-stopped
    deploy:
      replicas: 2
