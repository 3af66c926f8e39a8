# Three nodes of restate-node under Restate's operator. See docs/operating/production.md.
apiVersion: restate.dev/v1
kind: RestateCluster
metadata:
  name: restate
spec:
  cluster:
    # The operator does not know the cluster secret, so the nodes would refuse it.
    autoProvision: false
  compute:
    replicas: 3
    image: registry.example.com/restate-node:0.16.0
    env:
      # DNS caches keep the address of a replaced pod.
      - name: RESTATE_ADVERTISED_IP
        valueFrom:
          fieldRef: {fieldPath: status.podIP}
      # The Service and its namespace: there, services write their streams.
      - {name: RESTATE_INGRESS__ADVERTISED_HOST, value: restate.restate}
      - name: RESTATE_CLUSTER_SECRET
        valueFrom:
          secretKeyRef: {name: restate, key: cluster-secret}
      - name: RESTATE_PREVIOUS_CLUSTER_SECRET
        valueFrom:
          secretKeyRef: {name: restate, key: previous-cluster-secret, optional: true}
    extraVolumes:
      - name: tokens
        secret:
          secretName: restate
          items: [{key: tokens.toml, path: tokens.toml}]
    extraVolumeMounts:
      - {name: tokens, mountPath: /secrets, readOnly: true}
    resources:
      requests: {cpu: "1", memory: 2Gi}
      limits: {memory: 2Gi}
    # No two pods share a machine: its loss could take the majority, and both copies of a record.
    affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: restate}
    topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: restate}
  # The operator denies all other traffic, except to DNS, to public IPv4 addresses, and to pods with
  # the label allow.restate.dev/restate: "true".
  security:
    networkPeers:
      # All pods of the cluster. They need a token.
      ingress: [{namespaceSelector: {}}]
      admin: [{namespaceSelector: {}}]
    networkEgressRules:
      # A bucket or an identity provider at any address: HTTPS, and the usual port of MinIO.
      - ports: [{port: 443, protocol: TCP}, {port: 9000, protocol: TCP}]
  storage:
    storageRequestBytes: 53687091200
  config: |
    auto-provision = false
    default-replication = 2
    shutdown-timeout = "30s"
    metadata-client.addresses = ["http://restate-cluster:5122/"]

    [auth]
    mode = "require"
    tokens-file = "/secrets/tokens.toml"
    # The operator sends no token. Name a network that contains only its pods.
    networks.admin = ["192.0.2.0/24", "2001:db8::/64"]
