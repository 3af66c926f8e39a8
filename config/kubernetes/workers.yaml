# Workers of one application, which dial the nodes. Copy this file for yours: see docs/operating/production.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: shop}
  # A worker has no port to probe. One that is refused exits, and that stops the update.
  minReadySeconds: 15
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  template:
    metadata:
      labels: {app.kubernetes.io/name: shop}
    spec:
      # --stop-timeout, and a margin.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: shop
          # From docker/Dockerfile.shop, whose entry point is `restate-node worker orders:app`.
          image: registry.example.com/shop:4f2a
          args:
            - --connect=http://restate.restate:9072
            - --token-file=/secrets/token
            - --concurrency=8
            - --stop-timeout=20s
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: token, mountPath: /secrets, readOnly: true}
      volumes:
        - name: token
          secret: {secretName: shop}
