# Keeps the namespace of a protected Cluster, and its Machines that no group would replace. The manager's webhooks keep
# the Cluster's other parts. They cannot fail closed for these two kinds, which must stay deletable without a manager.
# Nor can they for the deletion of a collection, because they cannot see whether its namespace is terminating.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: deletion-protection
spec:
  # Otherwise no namespace could be deleted after Cluster API is uninstalled.
  failurePolicy: Ignore
  paramKind: {apiVersion: cluster.x-k8s.io/v1beta2, kind: Cluster}
  matchConstraints:
    objectSelector:
      matchExpressions:
      - {key: cluster.x-k8s.io/set-name, operator: DoesNotExist}
      - {key: cluster.x-k8s.io/pool-name, operator: DoesNotExist}
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces]}
    - apiGroups: [cluster.x-k8s.io]
      apiVersions: [v1beta2]
      operations: [DELETE]
      resources: [machines, clusters, machinedeployments, machinesets, machinepools]
    - {apiGroups: [controlplane.cluster.x-k8s.io], apiVersions: ["*"], operations: [DELETE], resources: ["*"]}
    - apiGroups: [infrastructure.cluster.x-k8s.io]
      apiVersions: ["*"]
      operations: [DELETE]
      resources: [terraformclusters, terraformmachinepools]
  matchConditions:
  - name: protected
    expression: >-
      params.metadata.?annotations[?'captf.io/deletion-protection'].orValue('false') != 'false' &&
      params.?spec.?infrastructureRef.?kind.orValue('') == 'TerraformCluster' &&
      !has(params.metadata.deletionTimestamp)
  - name: part
    expression: >-
      request.kind.kind == 'Namespace' ||
      (request.kind.kind == 'Cluster' ? oldObject.metadata.name :
      oldObject.?spec.?clusterName.or(oldObject.metadata.?labels[?'cluster.x-k8s.io/cluster-name']).orValue(''))
      == params.metadata.name
  - name: machine
    expression: >-
      request.kind.kind != 'Machine' ||
      oldObject.spec.infrastructureRef.kind == 'TerraformMachine' &&
      oldObject.metadata.?ownerReferences.orValue([]).all(owner, owner.kind == 'Cluster')
  - name: collection
    expression: request.kind.kind in ['Namespace', 'Machine'] || !has(request.name) || request.name == ''
  validations:
  - expression: >-
      has(oldObject.metadata.deletionTimestamp) ||
      request.kind.kind != 'Cluster' &&
      oldObject.metadata.?annotations[?'captf.io/allow-deletion'].orValue('') == 'true' ||
      oldObject.metadata.?annotations[?'clusterctl.cluster.x-k8s.io/delete-for-move'].hasValue() &&
      params.spec.?paused.orValue(false) ||
      request.kind.kind != 'Namespace' && has(namespaceObject.metadata.deletionTimestamp)
    reason: Forbidden
    messageExpression: >-
      'Cluster ' + params.metadata.name + ' is protected, so this ' + request.kind.kind + ' must stay. ' +
      'To end the protection, remove the annotation captf.io/deletion-protection from the Cluster' +
      (request.kind.kind == 'Cluster' ? '' :
      '. To delete this object anyway, first annotate it with captf.io/allow-deletion=true')
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: deletion-protection
spec:
  policyName: deletion-protection
  # The policy is evaluated with each Cluster in the namespace of the request.
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
