# Kubernetes turns two types of Secret into credentials. A Job may write Secrets to store its state, so without this
# policy a module could obtain a token for any ServiceAccount in its namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: runner-tokens
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [""]
      apiVersions: [v1]
      # An update could point an existing token Secret at another ServiceAccount.
      operations: [CREATE, UPDATE]
      resources: [secrets]
  matchConditions:
  - name: token-secret
    expression: >-
      has(object.type) && object.type in ['kubernetes.io/service-account-token', 'bootstrap.kubernetes.io/token']
  validations:
  # The permission `run` marks every account that is bound to the runner's ClusterRole, whatever its name. Accounts with
  # wildcard permissions have it too, but those may request tokens directly.
  - expression: >-
      !authorizer.group('captf.io').resource('modules').namespace(request.namespace).check('run').allowed() ||
      authorizer.group('').resource('serviceaccounts').subresource('token').namespace(request.namespace)
      .check('create').allowed()
    reason: Forbidden
    message: the ServiceAccount of a CAPTF Job may not create or update token Secrets
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: runner-tokens
spec:
  policyName: runner-tokens
  validationActions: [Deny]
