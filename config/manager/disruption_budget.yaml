# maxUnavailable, unlike minAvailable, still allows a node drain when the manager has a single replica.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: controller-manager
  namespace: system
spec:
  maxUnavailable: 1
  # A cluster that manages itself must be able to drain a Node on which both managers have failed.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      control-plane: controller-manager
      app.kubernetes.io/name: cluster-api-provider-terraform
