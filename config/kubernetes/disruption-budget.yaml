apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: restate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: restate}
