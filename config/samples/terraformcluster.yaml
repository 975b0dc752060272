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
    hosts:
      kvm1: qemu+tls://kvm1.example.com/system?pkipath=/var/run/captf/credentials
  drift:
    intervalSeconds: 1800
  defaults:
    drift:
      intervalSeconds: 3600
