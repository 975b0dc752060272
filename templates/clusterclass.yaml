apiVersion: cluster.x-k8s.io/v1beta2
kind: ClusterClass
metadata:
  name: terraform
spec:
  infrastructure:
    templateRef:
      apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
      kind: TerraformClusterTemplate
      name: terraform-v2
  controlPlane:
    templateRef:
      apiVersion: controlplane.cluster.x-k8s.io/v1beta2
      kind: KubeadmControlPlaneTemplate
      name: terraform-control-plane
    machineInfrastructure:
      templateRef:
        apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
        kind: TerraformMachineTemplate
        name: terraform-control-plane
    # A Cluster overrides the health checks in its spec.topology.
    healthCheck:
      checks:
        nodeStartupTimeoutSeconds: 5400
        unhealthyNodeConditions:
        - type: Ready
          status: Unknown
          timeoutSeconds: 300
        - type: Ready
          status: "False"
          timeoutSeconds: 1800
  workers:
    machineDeployments:
    - class: workers
      bootstrap:
        templateRef:
          apiVersion: bootstrap.cluster.x-k8s.io/v1beta2
          kind: KubeadmConfigTemplate
          name: terraform-workers
      infrastructure:
        templateRef:
          apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
          kind: TerraformMachineTemplate
          name: terraform-workers
      healthCheck:
        checks:
          nodeStartupTimeoutSeconds: 5400
          unhealthyNodeConditions:
          - type: Ready
            status: Unknown
            timeoutSeconds: 300
          - type: Ready
            status: "False"
            timeoutSeconds: 1800
        remediation:
          triggerIf:
            unhealthyLessThanOrEqualTo: 5
  variables:
  - name: identityRef
    required: true
    schema:
      openAPIV3Schema:
        description: Whose credentials the modules run with.
        type: object
        required: [kind, name]
        properties:
          kind:
            type: string
            enum: [Secret, TerraformClusterIdentity]
          name:
            type: string
  - name: clusterImage
    required: true
    schema:
      openAPIV3Schema:
        description: Image of the module that makes the cluster's infrastructure.
        type: string
  - name: clusterVariables
    required: false
    schema:
      openAPIV3Schema:
        description: Variables of that module.
        type: object
        x-kubernetes-preserve-unknown-fields: true
        default: {}
  - name: machineImage
    required: true
    schema:
      openAPIV3Schema:
        description: Image of the module that makes a machine.
        type: string
  - name: machineVariables
    required: false
    schema:
      openAPIV3Schema:
        description: Variables of that module; the workers may override them.
        type: object
        x-kubernetes-preserve-unknown-fields: true
        default: {}
  patches:
  - name: cluster
    definitions:
    - selector:
        apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
        kind: TerraformClusterTemplate
        matchResources:
          infrastructureCluster: true
      jsonPatches:
      - op: replace
        path: /spec/template/spec/source/image
        valueFrom:
          variable: clusterImage
      - op: replace
        path: /spec/template/spec/identityRef
        valueFrom:
          variable: identityRef
      - op: add
        path: /spec/template/spec/variables
        valueFrom:
          variable: clusterVariables
  # This is a patch because the KubeadmControlPlaneTemplate of an existing installation is immutable.
  - name: certificates
    definitions:
    - selector:
        apiVersion: controlplane.cluster.x-k8s.io/v1beta2
        kind: KubeadmControlPlaneTemplate
        matchResources:
          controlPlane: true
      jsonPatches:
      - op: add
        path: /spec/template/spec/rollout
        value:
          before:
            certificatesExpiryDays: 30
  - name: machines
    definitions:
    - selector:
        apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
        kind: TerraformMachineTemplate
        matchResources:
          controlPlane: true
          machineDeploymentClass:
            names: [workers]
      jsonPatches:
      - op: replace
        path: /spec/template/spec/source/image
        valueFrom:
          variable: machineImage
      - op: add
        path: /spec/template/spec/variables
        valueFrom:
          variable: machineVariables
---
# The images and the identity in these templates are placeholders. The patches above replace them.
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformClusterTemplate
metadata:
  # A template is immutable, so a changed spec needs a new name. Cluster API updates the TerraformClusters in place.
  name: terraform-v2
spec:
  template:
    spec:
      source:
        image: patched
      identityRef:
        name: patched
      jobs:
        automountServiceAccountToken: false
      defaults:
        # Have a MachineHealthCheck replace a machine as soon as its instance is terminated. Lower the two numbers to also
        # replace machines that the module reports as unhealthy.
        remediation:
          annotateMachine: true
          unhealthyThreshold: 100
          healthCheckIntervalSeconds: 86400
---
apiVersion: controlplane.cluster.x-k8s.io/v1beta2
kind: KubeadmControlPlaneTemplate
metadata:
  name: terraform-control-plane
spec:
  template:
    spec:
      kubeadmConfigSpec:
        format: cloud-config
---
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformMachineTemplate
metadata:
  name: terraform-control-plane
spec:
  template:
    spec:
      source:
        image: patched
---
apiVersion: bootstrap.cluster.x-k8s.io/v1beta2
kind: KubeadmConfigTemplate
metadata:
  name: terraform-workers
spec:
  template:
    spec:
      format: cloud-config
---
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformMachineTemplate
metadata:
  name: terraform-workers
spec:
  template:
    spec:
      source:
        image: patched
