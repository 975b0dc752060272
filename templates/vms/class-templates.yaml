# The images and the identity in these templates are placeholders. The patches of the ClusterClass replace them.
# A template is immutable, so a changed spec needs a new name.
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformClusterTemplate
metadata:
  name: terraform-vms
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
apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
kind: TerraformMachineTemplate
metadata:
  name: terraform-vms
spec:
  template:
    spec:
      source:
        image: patched
---
apiVersion: controlplane.cluster.x-k8s.io/v1beta2
kind: KubeadmControlPlaneTemplate
metadata:
  name: terraform-vms
spec:
  template:
    spec:
      rollout:
        before:
          certificatesExpiryDays: 30
      kubeadmConfigSpec:
        clusterConfiguration:
          # This is kubeadm's default. A patch can add imageRepository only to an object that exists.
          certificatesDir: /etc/kubernetes/pki
        # cloud-init fills in the host name. The machine module must output the same provider ID.
        initConfiguration:
          nodeRegistration:
            name: "{{ v1.local_hostname }}"
            kubeletExtraArgs:
            - name: provider-id
              value: captf://{{ v1.local_hostname }}
        joinConfiguration:
          nodeRegistration:
            name: "{{ v1.local_hostname }}"
            kubeletExtraArgs:
            - name: provider-id
              value: captf://{{ v1.local_hostname }}
        preKubeadmCommands:
        # cloud-init continues after a failed command, but a node that is not prepared must not join.
        - sh /etc/captf/first-boot.sh || exit 1
        files:
        - path: /etc/captf/first-boot.sh
          contentFrom:
            secret:
              name: terraform-vms-first-boot
              key: script
---
apiVersion: bootstrap.cluster.x-k8s.io/v1beta2
kind: KubeadmConfigTemplate
metadata:
  name: terraform-vms
spec:
  template:
    spec:
      joinConfiguration:
        nodeRegistration:
          name: "{{ v1.local_hostname }}"
          kubeletExtraArgs:
          - name: provider-id
            value: captf://{{ v1.local_hostname }}
      preKubeadmCommands:
      - sh /etc/captf/first-boot.sh || exit 1
      files:
      - path: /etc/captf/first-boot.sh
        contentFrom:
          secret:
            name: terraform-vms-first-boot
            key: script
