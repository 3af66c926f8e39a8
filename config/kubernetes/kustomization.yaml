# Three nodes, of which any one may fail. docs/operating/production.md says how to start them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: restate
resources:
  - configmap.yaml
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
images:
  - name: restate-node
    newName: registry.example.com/restate-node
    newTag: "0.16.0"
