apiVersion: v1
kind: ServiceAccount
metadata:
  name: captf-metrics-scraper
  namespace: captf-system
  labels:
    cluster.x-k8s.io/provider: infrastructure-terraform
automountServiceAccountToken: false
---
# Kubernetes adds the token. It does not expire, and is valid until this Secret is deleted.
apiVersion: v1
kind: Secret
metadata:
  name: captf-metrics-scraper
  namespace: captf-system
  labels:
    cluster.x-k8s.io/provider: infrastructure-terraform
  annotations:
    kubernetes.io/service-account.name: captf-metrics-scraper
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: captf-metrics-scraper
  labels:
    cluster.x-k8s.io/provider: infrastructure-terraform
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: captf-metrics-reader
subjects:
- kind: ServiceAccount
  name: captf-metrics-scraper
  namespace: captf-system
