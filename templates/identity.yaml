# The environment variables for the modules' providers. Leave it empty if the modules need no credentials.
apiVersion: v1
kind: Secret
metadata:
  name: ${CLUSTER_NAME}-credentials
  annotations:
    # Otherwise Flux would replace the credentials with this empty Secret.
    kustomize.toolkit.fluxcd.io/ssa: IfNotPresent
  labels:
    clusterctl.cluster.x-k8s.io/move: ""
