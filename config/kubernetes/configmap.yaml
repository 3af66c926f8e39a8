# Running nodes apply a change of the options that docs/reference/options.md marks.
apiVersion: v1
kind: ConfigMap
metadata:
  name: restate
data:
  node.toml: |
    cluster-name = "restate"
    base-dir = "/restate-data"
    log-format = "json"
    default-replication = 2
    auto-provision = false

    [metadata-client]
    addresses = [
      "http://restate-0.restate-cluster:5122/",
      "http://restate-1.restate-cluster:5122/",
      "http://restate-2.restate-cluster:5122/",
    ]

    [auth]
    mode = "require"
    tokens-file = "/secrets/tokens.toml"
