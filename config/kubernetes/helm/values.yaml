# Three nodes of restate-node with Restate's Helm chart. See docs/operating/production.md.
replicaCount: 3
image:
  repository: registry.example.com/restate-node
  tag: "0.16.0"
logging:
  env_filter: warn,restate=info
env:
  - {name: RESTATE_CLUSTER_NAME, value: restate}
  - {name: RESTATE_LOG_FORMAT, value: json}
  - {name: RESTATE_DEFAULT_REPLICATION, value: "2"}
  - {name: RESTATE_AUTO_PROVISION, value: "false"}
  - {name: RESTATE_METADATA_CLIENT__ADDRESSES, value: "http://restate-cluster:5122/"}
  # The chart keeps the grace period of Kubernetes, 30 seconds.
  - {name: RESTATE_SHUTDOWN_TIMEOUT, value: 20s}
  - {name: RESTATE_AUTH__MODE, value: require}
  - {name: RESTATE_AUTH__TOKENS_FILE, value: /secrets/tokens.toml}
  # DNS caches keep the address of a replaced pod.
  - name: RESTATE_ADVERTISED_IP
    valueFrom:
      fieldRef: {fieldPath: status.podIP}
  # The Service and its namespace: there, services write their streams.
  - {name: RESTATE_INGRESS__ADVERTISED_HOST, value: restate.restate}
  # One member for each requested core.
  - name: RESTATE_MEMBERS
    valueFrom:
      resourceFieldRef: {resource: requests.cpu}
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
podSecurityContext:
  seccompProfile: {type: RuntimeDefault}
# Each pod gets a machine of its own, and waits if there is none. The chart has neither an affinity
# nor a value for minDomains, so that key follows the last value, at the chart's indentation.
topologySpreadConstraints:
  topologyKey: kubernetes.io/hostname
  maxSkew: 1
  whenUnsatisfiable: "DoNotSchedule\n        minDomains: 3"
podDisruptionBudget:
  maxUnavailable: 1
resources:
  requests: {cpu: 1, memory: 2Gi}
  limits: {cpu: null, memory: 2Gi}
storage:
  size: 50Gi
