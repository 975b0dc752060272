apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformClusterTemplate
metadata:
  name: demo
spec:
  template:
    spec:
      source:
        image: example.com/modules/cluster:v1
      identityRef:
        name: team-cloud
      jobs:
        automountServiceAccountToken: false
