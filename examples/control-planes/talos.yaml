# A Talos cluster on the libvirt or Proxmox modules. docs/vms.md#use-k3s-talos-and-other-control-planes describes it.
apiVersion: cluster.x-k8s.io/v1beta2
kind: Cluster
metadata:
  name: ${CLUSTER_NAME}
spec:
  clusterNetwork:
    pods: {cidrBlocks: [10.244.0.0/16]}
    services: {cidrBlocks: [10.96.0.0/12]}
  controlPlaneRef:
    apiGroup: controlplane.cluster.x-k8s.io
    kind: TalosControlPlane
    name: ${CLUSTER_NAME}-control-plane
  infrastructureRef:
    apiGroup: infrastructure.cluster.x-k8s.io
    kind: TerraformCluster
    name: ${CLUSTER_NAME}
---
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformCluster
metadata:
  name: ${CLUSTER_NAME}
spec:
  source:
    image: ${CLUSTER_MODULE_IMAGE}
  variables: ${CLUSTER_VARIABLES}
  controlPlaneEndpoint:
    host: ${CONTROL_PLANE_ENDPOINT_IP}
    port: 6443
  identityRef:
    kind: Secret
    name: ${CLUSTER_NAME}-credentials
  jobs:
    automountServiceAccountToken: false
---
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformMachineTemplate
metadata:
  name: ${CLUSTER_NAME}
spec:
  template:
    spec:
      source:
        image: ${MACHINE_MODULE_IMAGE}
      variables:
        <<: ${MACHINE_VARIABLES}
        name_servers: [${NAME_SERVERS}]
      addressesFromPools:
      - apiGroup: ipam.cluster.x-k8s.io
        kind: InClusterIPPool
        name: ${IP_POOL_NAME}
---
apiVersion: cluster.x-k8s.io/v1beta2
kind: MachineDeployment
metadata:
  name: ${CLUSTER_NAME}-workers
spec:
  clusterName: ${CLUSTER_NAME}
  replicas: 1
  selector: {}
  template:
    spec:
      clusterName: ${CLUSTER_NAME}
      version: ${KUBERNETES_VERSION}
      bootstrap:
        configRef:
          apiGroup: bootstrap.cluster.x-k8s.io
          kind: TalosConfigTemplate
          name: ${CLUSTER_NAME}-workers
      infrastructureRef:
        apiGroup: infrastructure.cluster.x-k8s.io
        kind: TerraformMachineTemplate
        name: ${CLUSTER_NAME}
---
apiVersion: bootstrap.cluster.x-k8s.io/v1alpha3
kind: TalosConfigTemplate
metadata:
  name: ${CLUSTER_NAME}-workers
spec:
  template:
    spec:
      generateType: worker
      talosVersion: ${TALOS_VERSION}
      hostname:
        source: MachineName
      strategicPatches:
      - |
        cluster:
          externalCloudProvider:
            enabled: true
---
apiVersion: controlplane.cluster.x-k8s.io/v1alpha3
kind: TalosControlPlane
metadata:
  name: ${CLUSTER_NAME}-control-plane
spec:
  replicas: 3
  version: ${KUBERNETES_VERSION}
  infrastructureTemplate:
    apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
    kind: TerraformMachineTemplate
    name: ${CLUSTER_NAME}
  controlPlaneConfig:
    controlplane:
      generateType: controlplane
      talosVersion: ${TALOS_VERSION}
      # The host name must equal the Machine's address of the type Hostname, or the node is removed from etcd.
      hostname:
        source: MachineName
      strategicPatches:
      - |
        machine:
          network:
            interfaces:
            - deviceSelector:
                physical: true
              vip:
                ip: ${CONTROL_PLANE_ENDPOINT_IP}
          # The cloud controller manager reads each node's provider ID through this API.
          features:
            kubernetesTalosAPIAccess:
              enabled: true
              allowedRoles: [os:reader]
              allowedKubernetesNamespaces: [kube-system]
        cluster:
          externalCloudProvider:
            enabled: true
            manifests:
            - ${TALOS_CCM_MANIFEST}
