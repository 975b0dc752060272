- name: cluster
  definitions:
  - selector: &cluster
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
        template: |
          {{ .identityRef | default (dict "kind" "Secret" "name" (print .builtin.cluster.name "-credentials")) | toJson }}
- name: clusterVariables
  enabledIf: "{{ not (empty .clusterVariables) }}"
  definitions:
  - selector: *cluster
    jsonPatches:
    - op: add
      path: /spec/template/spec/variables
      valueFrom:
        variable: clusterVariables
- name: imagePullSecrets
  enabledIf: "{{ not (empty .imagePullSecrets) }}"
  definitions:
  - selector: *cluster
    jsonPatches:
    - op: add
      path: /spec/template/spec/jobs/imagePullSecrets
      valueFrom:
        variable: imagePullSecrets
- name: machineImage
  definitions:
  - selector: &machines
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
- name: machineVariables
  enabledIf: "{{ not (empty .machineVariables) }}"
  definitions:
  - selector: *machines
    jsonPatches:
    - op: add
      path: /spec/template/spec/variables
      valueFrom:
        variable: machineVariables
- name: machineVariablesFrom
  enabledIf: "{{ not (empty .machineVariablesFrom) }}"
  definitions:
  - selector: *machines
    jsonPatches:
    - op: add
      path: /spec/template/spec/variablesFrom
      valueFrom:
        variable: machineVariablesFrom
- name: addressesFromPools
  enabledIf: "{{ not (empty .addressesFromPools) }}"
  definitions:
  - selector: *machines
    jsonPatches:
    - op: add
      path: /spec/template/spec/addressesFromPools
      valueFrom:
        template: |
          {{- range .addressesFromPools }}
          - apiGroup: {{ .apiGroup | default "ipam.cluster.x-k8s.io" | quote }}
            kind: {{ .kind | default "InClusterIPPool" | quote }}
            name: {{ .name | quote }}
          {{- end }}
# Cluster API discards a patch of spec.capacity or spec.nodeInfo, so CAPTF also reads them from these annotations.
- name: capacity
  enabledIf: "{{ not (empty (or .capacity .architecture)) }}"
  definitions:
  - selector:
      apiVersion: infrastructure.cluster.x-k8s.io/v1alpha1
      kind: TerraformMachineTemplate
      matchResources:
        machineDeploymentClass:
          names: [workers]
    jsonPatches:
    - op: add
      path: /spec/template/metadata
      valueFrom:
        template: |
          annotations:
            {{- with .capacity }}
            io.captf.capacity: {{ toJson . | quote }}
            {{- end }}
            {{- with .architecture }}
            io.captf.node-info: {{ dict "architecture" . | toJson | quote }}
            {{- end }}
# The settings are part of the bootstrap configuration, and not of a Secret, so that a change replaces the machines.
- name: settings
  definitions:
  - selector: &control-plane
      apiVersion: controlplane.cluster.x-k8s.io/v1beta2
      kind: KubeadmControlPlaneTemplate
      matchResources:
        controlPlane: true
    jsonPatches:
    - op: add
      path: /spec/template/spec/kubeadmConfigSpec/files/-
      valueFrom: &settings
        template: |
          path: /etc/captf/settings
          permissions: "0600"
          content: |
            KUBERNETES_VERSION={{ (or .builtin.machineDeployment .builtin.controlPlane).version }}
            PACKAGE_REPOSITORY={{ .packageRepository | default "https://pkgs.k8s.io" }}
            {{- with .packageKeyURL }}
            PACKAGE_KEY_URL={{ . }}
            {{- end }}
            {{- range .sshAuthorizedKeys }}
            SSH_AUTHORIZED_KEY={{ . }}
            {{- end }}
            {{- with .nameServers }}
            NAME_SERVERS={{ join "," . }}
            {{- end }}
            {{- with .imageRepository }}
            SANDBOX_IMAGE_REPOSITORY={{ . }}
            {{- end }}
            {{- range $registry, $url := .registryMirrors }}
            REGISTRY_MIRROR={{ $registry }} {{ $url }}
            {{- end }}
            {{- if .proxy }}
            {{- $direct := concat (list ".svc" .virtualIP.address) (.proxy.noProxy | default list) }}
            {{- with .builtin.cluster.network }}
            {{- $direct = concat $direct (.services | default list) (.pods | default list) }}
            {{- end }}
            PROXY={{ .proxy.url }}
            NO_PROXY={{ compact $direct | join "," }}
            {{- end }}
  - selector:
      apiVersion: bootstrap.cluster.x-k8s.io/v1beta2
      kind: KubeadmConfigTemplate
      matchResources:
        machineDeploymentClass:
          names: [workers]
    jsonPatches:
    - op: add
      path: /spec/template/spec/files/-
      valueFrom: *settings
- name: imageRepository
  enabledIf: "{{ not (empty .imageRepository) }}"
  definitions:
  - selector: *control-plane
    jsonPatches:
    - op: add
      path: /spec/template/spec/kubeadmConfigSpec/clusterConfiguration/imageRepository
      valueFrom:
        variable: imageRepository
- name: virtualIP
  enabledIf: "{{ not (empty .virtualIP.address) }}"
  definitions:
  - selector: *cluster
    jsonPatches:
    - op: add
      path: /spec/template/spec/controlPlaneEndpoint
      valueFrom:
        template: |
          host: {{ .virtualIP.address }}
          port: 6443
  - selector: *control-plane
    jsonPatches:
    - op: replace
      path: /spec/template/spec/kubeadmConfigSpec/preKubeadmCommands
      valueFrom:
        template: |
          - sh /etc/captf/first-boot.sh keepalived curl || exit 1
          - sh /etc/keepalived/configure.sh {{ .virtualIP.address }} {{ .virtualIP.routerID | default "auto" }} || exit 1
    - op: add
      path: /spec/template/spec/kubeadmConfigSpec/files/-
      value:
        path: /etc/keepalived/configure.sh
        contentFrom:
          secret:
            name: terraform-vms-first-boot
            key: virtual-ip
