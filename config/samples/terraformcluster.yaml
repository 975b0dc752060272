apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformCluster
metadata:
  name: demo
  labels:
    cluster.x-k8s.io/cluster-name: demo
spec:
  source:
    image: example.com/modules/cluster:v1
  identityRef:
    name: team-cloud
  variables:
    region: north-1
    zones: [a, b]
  variablesFrom:
  - configMapRef:
      name: demo-network
  drift:
    intervalSeconds: 1800
  jobs:
    automountServiceAccountToken: false
    activeDeadlineSeconds: 3600
