# Gives each node its name. Nodes must reach each other before they can be ready.
apiVersion: v1
kind: Service
metadata:
  name: restate-cluster
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: restate}
  ports:
    - {name: node, port: 5122, targetPort: node}
---
# For clients and workers: the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: restate
spec:
  selector: {app.kubernetes.io/name: restate}
  ports:
    - {name: ingress, port: 8080, targetPort: ingress}
    - {name: admin, port: 9070, targetPort: admin}
    - {name: workers, port: 9072, targetPort: workers}
