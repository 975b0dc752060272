# docs/reference/class-variables.md is generated from this file.
# Defaults are in the patches. Cluster API would write a schema's default into the Cluster, which GitOps reports as drift.
# Values reach shell commands, configuration files and cloud-init's Jinja, so the rules exclude their special characters.
# Never tighten a rule: it would block every update of the running Clusters that violate it.
- name: clusterImage
  required: true
  schema:
    openAPIV3Schema:
      description: The image of the cluster module.
      <<: &image
        type: string
        maxLength: 512
        x-kubernetes-validations:
        - rule: self.matches('^[][a-zA-Z0-9._:-]+(/[a-z0-9][a-z0-9._-]*)*(:[a-zA-Z0-9._-]+)?(@sha[0-9]+:[a-f0-9]+)?$')
          message: must be an image reference, such as registry.example.com/module:v1
- name: clusterVariables
  required: false
  schema:
    openAPIV3Schema:
      description: The variables of the cluster module.
      <<: &module-variables
        type: object
        x-kubernetes-preserve-unknown-fields: true
- name: machineImage
  required: true
  schema:
    openAPIV3Schema:
      description: The image of the machine module. The image of the VM is one of its variables.
      <<: *image
- name: machineVariables
  required: false
  schema:
    openAPIV3Schema:
      description: The variables of the machine module. An override replaces all of them.
      <<: *module-variables
- name: machineVariablesFrom
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        ConfigMaps and Secrets with further variables of the machine module. An example is `[{configMapRef: {name: vm},
        format: JSON}]`. A change of a source's content replaces no machine.
      type: array
      maxItems: 16
      items:
        type: object
        properties:
          configMapRef: &reference
            type: object
            required: [name]
            properties:
              name: &name
                type: string
                maxLength: 253
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
          secretRef: *reference
          format:
            type: string
            enum: [String, JSON]
          optional:
            type: boolean
        x-kubernetes-validations:
        - rule: has(self.configMapRef) != has(self.secretRef)
          message: must have exactly one of configMapRef and secretRef
- name: identityRef
  required: false
  schema:
    openAPIV3Schema:
      description: The credentials of the modules. The default is the Secret `<cluster>-credentials`.
      type: object
      required: [kind, name]
      properties:
        kind:
          type: string
          enum: [Secret, TerraformClusterIdentity]
        name: *name
- name: imagePullSecrets
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The Secrets for private module images, such as `[{name: registry}]`.
      type: array
      maxItems: 10
      items: *reference
- name: addressesFromPools
  required: true
  schema:
    openAPIV3Schema:
      description: The pools from which each machine claims one address. An empty list selects DHCP.
      type: array
      maxItems: 16
      items:
        type: object
        required: [name]
        properties:
          name: *name
          apiGroup:
            description: The default is ipam.cluster.x-k8s.io.
            <<: *name
          kind:
            description: The default is InClusterIPPool.
            type: string
            maxLength: 63
            pattern: ^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$
- name: virtualIP
  required: true
  schema:
    openAPIV3Schema:
      description: The address of the API server, which keepalived assigns to one control plane node.
      type: object
      properties:
        address:
          description: A free IPv4 address in the subnet of the control plane nodes. Immutable.
          type: string
          maxLength: 64
          x-kubernetes-validations:
          - rule: isIP(self) && ip(self).family() == 4 && ip(self).isGlobalUnicast()
            message: must be an IPv4 address without a prefix or a port, such as 192.0.2.10
        routerID:
          description: A number that no other VRRP group on the network has. The default is the address's last number.
          type: integer
          minimum: 1
          maximum: 255
        enabled:
          description: Set it to false if the cluster module creates a load balancer.
          type: boolean
      x-kubernetes-validations:
      - rule: "has(self.enabled) && !self.enabled ? !has(self.address) && !has(self.routerID) : has(self.address)"
        message: "must have an address, or only \"enabled: false\" if the cluster module creates a load balancer"
      - rule: "!has(self.address) || !self.address.endsWith('.0') || has(self.routerID)"
        message: must have a routerID from 1 to 255, because the address ends with 0
      - rule: "has(oldSelf.address) ? has(self.address) && self.address == oldSelf.address : !has(self.address)"
        message: the endpoint of a cluster cannot change; to use another one, create a new cluster
# The patches cannot infer this from the Cluster's networks, because that would replace the machines of existing clusters.
- name: dualStack
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        Whether the nodes forward IPv6, and report an IPv4 and an IPv6 address. Set it to true if the Cluster's
        clusterNetwork has networks of both families.
      type: boolean
- name: sshAuthorizedKeys
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The public keys for the user captf, who can use sudo. Cluster API limits all settings of the first boot to
        10,240 characters, which is about twelve 4096-bit RSA keys.
      type: array
      maxItems: 32
      items:
        type: string
        maxLength: 3000
        x-kubernetes-validations:
        - rule: self.matches(r'^(ssh|ecdsa|sk)-[a-z0-9@.-]+ AAAA[A-Za-z0-9+/]{64,}=*( [^{}\pC\p{Zl}\p{Zp}\x{FFFE}\x{FFFF}]*)?(\r?\n)?$')
          message: must be the whole line of a .pub file, such as "ssh-ed25519 AAAA... comment", without braces
        - rule: "!self.matches(' AAAA.* AAAA')"
          message: must be one key; put each key into its own item of the list
- name: nameServers
  required: false
  schema:
    openAPIV3Schema:
      description: The addresses of DNS servers. Address pools provide none.
      type: array
      maxItems: 8
      items:
        type: string
        maxLength: 64
        x-kubernetes-validations:
        - rule: isIP(self)
          message: must be one IP address
- name: packageRepository
  required: false
  schema:
    openAPIV3Schema:
      description: A mirror of https://pkgs.k8s.io, with the same paths.
      <<: &url
        type: string
        maxLength: 256
        x-kubernetes-validations:
        - rule: self.matches('^https?://[][a-zA-Z0-9.:_-]+(/[a-zA-Z0-9.:_~+/-]*)?$')
          message: must be an http or https URL without credentials or a query
- name: packageKeyURL
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The URL of the package repository's signing key. By default, the keys of later releases replace an expired key.
      <<: *url
- name: proxy
  required: false
  schema:
    openAPIV3Schema:
      description: The HTTP proxy for APT and containerd. Its URL cannot have credentials.
      type: object
      required: [url]
      properties:
        url: *url
        noProxy:
          description: >-
            Hosts, domains and subnets to reach directly. The pod and service networks and the virtual IP are added. APT
            ignores subnets.
          type: array
          maxItems: 32
          items:
            type: string
            maxLength: 253
            x-kubernetes-validations:
            - rule: self.matches('^[a-zA-Z0-9.:_-]+$') || isCIDR(self)
              message: must be one host, domain or subnet, such as .example.com or 10.0.0.0/8
- name: imageRepository
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The repository of Kubernetes' images, including pause, in place of registry.k8s.io. Do not override it for one
        group. A VM image that has its own containerd configuration keeps its pause image.
      type: string
      maxLength: 256
      x-kubernetes-validations:
      - rule: self.matches('^[a-zA-Z0-9][a-zA-Z0-9.-]*(:[0-9]+)?(/[a-z0-9][a-z0-9._-]*)*$')
        message: must be a registry and a path without a scheme or a tag, such as registry.example.com/kubernetes
- name: registryMirrors
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The URL of a mirror for each registry, such as `{registry.k8s.io: "https://mirror.example.com"}`. If the mirror
        fails, containerd tries the registry. A VM image that has its own containerd configuration needs `config_path =
        "/etc/containerd/certs.d"` in it.
      type: object
      maxProperties: 16
      additionalProperties: *url
      x-kubernetes-validations:
      - rule: self.all(registry, registry.matches('^[a-zA-Z0-9_][a-zA-Z0-9.:-]*$'))
        message: must have host names as its keys, such as docker.io
- name: capacity
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The resources of one worker, which the autoscaler needs to scale a group from zero. A change replaces the
        workers that use the value. Before 1.14, Cluster API ignores it, so put the autoscaler's own annotations into
        the group's metadata.
      type: object
      maxProperties: 16
      additionalProperties:
        x-kubernetes-int-or-string: true
        maxLength: 32
        minimum: 0
        pattern: ^[0-9]+([.][0-9]+)?([KMGTPE]i|[mkMGTPE])?$
      x-kubernetes-validations:
      - rule: "'cpu' in self && 'memory' in self"
        message: "must have cpu and memory, such as {cpu: 4, memory: 16Gi}"
- name: architecture
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The CPU architecture of a worker, if pods select it and the autoscaler scales a group from zero. A change
        replaces the workers that use the value. Before 1.14, Cluster API ignores it, so put the autoscaler's own
        annotations into the group's metadata.
      type: string
      enum: [amd64, arm64, ppc64le, s390x]
- name: packages
  required: false
  schema:
    openAPIV3Schema:
      description: The APT packages to install before kubeadm runs.
      type: array
      maxItems: 64
      items:
        type: string
        maxLength: 128
        x-kubernetes-validations:
        # APT removes a package whose name ends with a hyphen.
        - rule: self.matches('^[a-z0-9][a-z0-9+.-]*[a-z0-9+](=[a-zA-Z0-9+.:~*-]*[a-zA-Z0-9*])?$')
          message: must be the name of one package, such as open-iscsi, with an optional =VERSION
- name: files
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The files to write before the packages are installed. Each has either up to 7,680 bytes of content, or
        contentFrom.
      type: array
      maxItems: 64
      items:
        type: object
        required: [path]
        properties:
          path:
            type: string
            maxLength: 512
            x-kubernetes-validations:
            - rule: self.matches('^/[a-zA-Z0-9/._@+:=-]*[a-zA-Z0-9_]$')
              message: must be the absolute path of a file, without spaces, such as /etc/sysctl.d/90-local.conf
            - rule: "!self.startsWith('/etc/captf/') && self != '/etc/keepalived/configure.sh'"
              message: is reserved for the class; choose another path
          permissions:
            description: The mode in quotes. The default is "0644".
            type: string
            maxLength: 4
            pattern: ^0?[0-7]{3}$
          content:
            type: string
            minLength: 1
            # Cluster API allows 10,240 characters of base64.
            maxLength: 7680
            x-kubernetes-validations:
            - rule: size(bytes(self)) <= 7680
              message: must have at most 7680 bytes; put a larger file into a Secret, and use contentFrom
          contentFrom:
            description: >-
              The key of a Secret with the content. A change of the Secret replaces no machine. Before a move, give it
              the label `clusterctl.cluster.x-k8s.io/move=""`.
            type: object
            required: [secret]
            properties:
              secret:
                type: object
                required: [name, key]
                properties:
                  name: *name
                  key:
                    type: string
                    maxLength: 253
                    pattern: ^[a-zA-Z0-9._-]+$
          encoding:
            description: The encoding of the Secret's value. Without one, cloud-init expands Jinja in the value.
            type: string
            enum: [base64, gzip+base64]
        x-kubernetes-validations:
        - rule: has(self.content) != has(self.contentFrom)
          message: must have exactly one of content and contentFrom
        - rule: "!has(self.encoding) || has(self.contentFrom)"
          message: can have an encoding only with contentFrom; write content as plain text
- name: preKubeadmCommands
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The scripts to run as root with sh -e before kubeadm. If one fails, the first boot ends, and the node does not
        join.
      <<: &commands
        type: array
        maxItems: 32
        items:
          type: string
          minLength: 1
          maxLength: 7500
          x-kubernetes-validations:
          - rule: size(bytes(self)) <= 7500
            message: must have at most 7500 bytes; put a longer script into files
- name: postKubeadmCommands
  required: false
  schema:
    openAPIV3Schema:
      description: The scripts to run as root with sh -e after kubeadm has succeeded. If one fails, the first boot ends.
      <<: *commands
- name: etcdSnapshots
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        Hourly snapshots of etcd, which each control plane node uploads. They need the Secret `<cluster>-snapshots`,
        with the keys curlrc and restore.
      type: object
      required: [url]
      properties:
        url:
          description: The folder on a server that accepts HTTP PUT.
          <<: *url
- name: kubeletConfiguration
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        Fields of the KubeletConfiguration, such as `{maxPods: 200}`. The kubelet ignores a mistyped name.
      type: object
      x-kubernetes-preserve-unknown-fields: true
- name: nodeRegistration
  required: false
  schema:
    openAPIV3Schema:
      description: The fields of kubeadm's nodeRegistration.
      type: object
      properties:
        kubeletExtraArgs:
          type: array
          maxItems: 64
          items:
            type: object
            required: [name, value]
            properties:
              name:
                type: string
                maxLength: 256
                x-kubernetes-validations:
                - rule: self.matches('^[a-z][a-z0-9-]*$')
                  message: must be a flag without its leading hyphens, such as node-labels
                - rule: self != 'provider-id'
                  message: is set by the class, so that Cluster API finds the Node; remove this flag
              value:
                type: string
                maxLength: 1024
                x-kubernetes-validations:
                - rule: self.matches('^[a-zA-Z0-9_.,:/=<>%@*+-]*$')
                  message: must have no spaces, quotes or braces; use kubeletConfiguration for such a value
            x-kubernetes-validations:
            - rule: self.name != 'node-labels' || !self.value.contains('node-role.kubernetes.io/')
              message: the kubelet does not start with a node-role label; put it into the group's metadata.labels
        taints:
          description: On the control plane, the list replaces the default taint, so an empty one lets it run workloads.
          type: array
          maxItems: 64
          items:
            type: object
            required: [key, effect]
            properties:
              key:
                type: string
                maxLength: 317
                pattern: ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[a-zA-Z0-9]([-a-zA-Z0-9_.]{0,61}[a-zA-Z0-9])?$
              value:
                type: string
                maxLength: 63
                pattern: ^([a-zA-Z0-9]([-a-zA-Z0-9_.]*[a-zA-Z0-9])?)?$
              effect:
                type: string
                enum: [NoSchedule, PreferNoSchedule, NoExecute]
- name: skipPhases
  required: false
  schema:
    openAPIV3Schema:
      description: The add-ons that kubeadm init does not install. A later change has no effect on them.
      type: array
      maxItems: 2
      items:
        type: string
        enum: [addon/kube-proxy, addon/coredns]
- name: clusterConfiguration
  required: false
  schema:
    openAPIV3Schema:
      description: >-
        The fields of kubeadm's ClusterConfiguration. A change replaces the control plane. Flags that would break the
        health checks or etcd's membership are rejected, such as anonymous-auth=false and secure-port.
      type: object
      properties:
        apiServer:
          type: object
          minProperties: 1
          properties:
            certSANs:
              description: Further DNS names and IP addresses for the API server's certificate.
              type: array
              minItems: 1
              maxItems: 64
              items:
                type: string
                maxLength: 253
                x-kubernetes-validations:
                - rule: isIP(self) || self.matches('^([*][.])?[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*$')
                  message: must be one lowercase DNS name or IP address, without a scheme or a port
            extraArgs:
              <<: &arguments
                type: array
                minItems: 1
                maxItems: 64
              items:
                <<: &argument
                  type: object
                  required: [name, value]
                  properties:
                    name:
                      type: string
                      maxLength: 256
                      x-kubernetes-validations:
                      - rule: self.matches('^[a-z][a-z0-9-]*$')
                        message: must be a flag without its leading hyphens, such as audit-log-path
                    value:
                      type: string
                      maxLength: 1024
                      x-kubernetes-validations:
                      - rule: self.matches(r'^[^{\pC\p{Zl}\p{Zp}]*$')
                        message: must be one line without braces, which cloud-init would expand
                x-kubernetes-validations:
                - rule: >-
                    !(self.name in ['secure-port', 'advertise-address']) &&
                    (self.name != 'anonymous-auth' || self.value == 'true') &&
                    (self.name != 'bind-address' || self.value in ['0.0.0.0', '::'])
                  message: breaks the health checks, which call /readyz on port 6443 of each node without credentials; remove this flag
                - rule: "!(self.name in ['etcd-servers', 'etcd-servers-overrides', 'etcd-prefix'])"
                  message: would hide the cluster's existing objects; remove this flag
                - rule: "!(self.name in ['tls-cert-file', 'tls-private-key-file', 'client-ca-file'])"
                  message: would lock out the kubelets and Cluster API; for your own certificate, use tls-sni-cert-key
                - rule: self.name != 'authorization-mode' || (self.value.contains('Node') && self.value.contains('RBAC'))
                  message: must include Node and RBAC, or the kubelets and Cluster API are locked out
            extraVolumes: &volumes
              type: array
              minItems: 1
              maxItems: 32
              items:
                type: object
                required: [name, hostPath, mountPath]
                properties:
                  name:
                    type: string
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  hostPath: &path
                    type: string
                    maxLength: 512
                    x-kubernetes-validations:
                    - rule: self.matches('^/[a-zA-Z0-9/._@+=-]*$')
                      message: must be an absolute path without spaces, such as /var/log/kubernetes
                  mountPath: *path
                  readOnly:
                    type: boolean
                  pathType:
                    type: string
                    enum: [Directory, DirectoryOrCreate, File, FileOrCreate, Socket]
        controllerManager: &component
          type: object
          minProperties: 1
          properties:
            extraArgs:
              <<: *arguments
              items: *argument
            extraVolumes: *volumes
        scheduler: *component
        etcd:
          type: object
          required: [local]
          properties:
            local:
              type: object
              required: [extraArgs]
              properties:
                extraArgs:
                  <<: *arguments
                  items:
                    <<: *argument
                    x-kubernetes-validations:
                    - rule: >-
                        !self.name.matches('^(name|data-dir|wal-dir|config-file|force-new-cluster|enable-grpc-gateway|discovery.*|initial-(cluster|advertise).*|(listen|advertise)-(client|peer).*)$')
                      message: could keep a machine from joining or leaving the cluster's etcd, or lose its data; remove this flag
                    - rule: self.name != 'quota-backend-bytes' || self.value.matches('^([2-9][0-9]{9}|[1-9][0-9]{10,})$')
                      message: must be at least 2000000000, because one full member stops the writes of all
