# A k3s cluster on the libvirt or Proxmox modules. docs/vms.md#use-k3s-talos-and-other-control-planes describes it.
apiVersion: cluster.x-k8s.io/v1beta2
kind: Cluster
metadata:
  name: ${CLUSTER_NAME}
spec:
  clusterNetwork:
    pods: {cidrBlocks: [10.42.0.0/16]}
    services: {cidrBlocks: [10.43.0.0/16]}
  controlPlaneRef:
    apiGroup: controlplane.cluster.x-k8s.io
    kind: KThreesControlPlane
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
        provider_id_prefix: k3s://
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
          kind: KThreesConfigTemplate
          name: ${CLUSTER_NAME}-workers
      infrastructureRef:
        apiGroup: infrastructure.cluster.x-k8s.io
        kind: TerraformMachineTemplate
        name: ${CLUSTER_NAME}
---
apiVersion: bootstrap.cluster.x-k8s.io/v1beta2
kind: KThreesConfigTemplate
metadata:
  name: ${CLUSTER_NAME}-workers
spec:
  template:
    spec: {}
---
apiVersion: controlplane.cluster.x-k8s.io/v1beta2
kind: KThreesControlPlane
metadata:
  name: ${CLUSTER_NAME}-control-plane
spec:
  replicas: 3
  version: ${KUBERNETES_VERSION}
  machineTemplate:
    metadata:
      # Cluster API copies this label to the Nodes. The provider needs it, and k3s 1.34 and later do not set it.
      labels:
        node-role.kubernetes.io/master: "true"
    infrastructureRef:
      apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
      kind: TerraformMachineTemplate
      name: ${CLUSTER_NAME}
  kthreesConfigSpec:
    serverConfig:
      # k3s's own cloud controller sets the provider IDs.
      disableCloudController: false
    preK3sCommands:
    - apt-get update && apt-get install --yes keepalived curl || exit 1
    - sh /etc/captf/virtual-ip.sh || exit 1
    files:
    - path: /etc/captf/virtual-ip.sh
      content: |
        set -eu
        cat >/etc/keepalived/keepalived.conf <<END
        global_defs {
          enable_script_security
          script_user nobody
        }
        vrrp_script api_server {
          script "/usr/bin/curl --silent --fail --insecure --output /dev/null https://127.0.0.1:6443/readyz"
          interval 3
          fall 4
          init_fail
        }
        vrrp_instance control_plane {
          interface $(ip -4 route show match ${CONTROL_PLANE_ENDPOINT_IP} scope link | cut -d ' ' -f 3 | head -n 1)
          virtual_router_id $(echo ${CONTROL_PLANE_ENDPOINT_IP} | cut -d . -f 4)
          state BACKUP
          nopreempt
          virtual_ipaddress {
            ${CONTROL_PLANE_ENDPOINT_IP}
          }
          track_script {
            api_server
          }
        }
        END
        systemctl restart keepalived
