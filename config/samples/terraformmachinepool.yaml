apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformMachinePool
metadata:
  name: demo-pool
  labels:
    cluster.x-k8s.io/cluster-name: demo
spec:
  source:
    image: example.com/modules/machinepool:v1
  variables:
    size: large
  machinePoolMachines: true
  membershipRefreshIntervalSeconds: 300
