apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformMachineTemplate
metadata:
  name: demo-worker-v1
spec:
  template:
    spec:
      source:
        image: example.com/modules/machine:v1
      variables:
        image: /var/lib/libvirt/images/debian-12-genericcloud-amd64.qcow2
        cpus: 2
        memory_mib: 4096
      addressesFromPools:
      - apiGroup: ipam.cluster.x-k8s.io
        kind: InClusterIPPool
        name: nodes
