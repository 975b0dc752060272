apiVersion: cluster.x-k8s.io/v1beta2
kind: ClusterClass
metadata:
  name: terraform-vms
spec:
  infrastructure:
    templateRef:
      apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
      kind: TerraformClusterTemplate
      name: terraform-vms
  controlPlane:
    templateRef:
      apiVersion: controlplane.cluster.x-k8s.io/v1beta2
      kind: KubeadmControlPlaneTemplate
      name: terraform-vms
    machineInfrastructure: &machine-template
      templateRef:
        apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
        kind: TerraformMachineTemplate
        name: terraform-vms
    # A Cluster overrides the health checks in its spec.topology.
    healthCheck:
      checks: &checks
        nodeStartupTimeoutSeconds: &startup-timeout 5400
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
      bootstrap: &bootstrap
        templateRef:
          apiVersion: bootstrap.cluster.x-k8s.io/v1beta2
          kind: KubeadmConfigTemplate
          name: terraform-vms
      infrastructure: *machine-template
      healthCheck:
        checks: *checks
        remediation: &remediation
          triggerIf:
            unhealthyLessThanOrEqualTo: 5
    # For workers with local volumes: a silent Node does not replace the machine.
    # Both classes have the same templates and patches, so a group can change its class without a rollout.
    - class: stateful
      bootstrap: *bootstrap
      infrastructure: *machine-template
      healthCheck:
        checks:
          nodeStartupTimeoutSeconds: *startup-timeout
        remediation: *remediation
  variables:
  #include vms/class-variables.yaml
  patches:
  #include vms/class-patches.yaml
