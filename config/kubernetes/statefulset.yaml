apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: restate
spec:
  replicas: 3
  serviceName: restate-cluster
  # No node becomes ready before a majority runs.
  podManagementPolicy: Parallel
  # An update stops at a pod that fails within this time.
  minReadySeconds: 60
  selector:
    matchLabels: {app.kubernetes.io/name: restate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: restate}
    spec:
      # The pause in preStop, shutdown-timeout, and a margin.
      terminationGracePeriodSeconds: 75
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: restate}
      # No two pods share a machine: its loss could take the majority, and both copies of a record.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: restate}
      containers:
        - name: restate
          image: restate-node
          args: [--config, /config/node.toml]
          env:
            - name: RESTATE_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RESTATE_ADVERTISED_HOST
              value: $(RESTATE_NODE_NAME).restate-cluster
            # DNS caches keep the address of a replaced pod. Certificates need only the name.
            - name: RESTATE_ADVERTISED_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # Services in any namespace write their streams through the Service.
            - name: RESTATE_INGRESS__ADVERTISED_HOST
              value: restate.$(NAMESPACE)
            # Also with a volume from a snapshot, a pod waits for `restatectl` to repair it.
            - name: RESTATE_LOG_SERVER__REPAIR_AFTER_DATA_LOSS
              value: "true"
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
            - name: RESTATE_WORKERS__BIND_PORT
              value: "9072"
          ports:
            - {name: ingress, containerPort: 8080}
            - {name: admin, containerPort: 9070}
            - {name: node, containerPort: 5122}
            - {name: workers, containerPort: 9072}
          startupProbe:
            tcpSocket: {port: node}
            periodSeconds: 2
            failureThreshold: 150
          # Not a health page: those fail while a disk is full, and a restart would not help.
          livenessProbe:
            tcpSocket: {port: node}
            failureThreshold: 6
          # Ready means that the next pod may go: the disruption budget relies on it.
          readinessProbe:
            httpGet: {path: "/restate/health?ready", port: ingress}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # The node serves new connections until the Service has removed it.
            preStop:
              exec: {command: [sleep, "5"]}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /restate-data}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tokens, mountPath: /secrets, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: restate}
        - name: tokens
          secret:
            secretName: restate
            items: [{key: tokens.toml, path: tokens.toml}]
        - name: scratch
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
