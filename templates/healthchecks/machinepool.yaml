# This check has no effect on a pool whose members have no Machines.
apiVersion: cluster.x-k8s.io/v1beta2
kind: MachineHealthCheck
metadata:
  name: ${CLUSTER_NAME}-pool
spec:
  clusterName: ${CLUSTER_NAME}
  selector:
    matchLabels:
      cluster.x-k8s.io/pool-name: ${CLUSTER_NAME}-workers
  checks:
    nodeStartupTimeoutSeconds: ${NODE_STARTUP_TIMEOUT_SECONDS:=5400}
    # For workers with local volumes, set the type to None. No Node has that condition, so a silent Node is kept.
    unhealthyNodeConditions:
    - type: ${WORKER_NODE_CONDITION:=Ready}
      status: Unknown
      timeoutSeconds: ${NODE_UNREACHABLE_TIMEOUT_SECONDS:=300}
    - type: ${WORKER_NODE_CONDITION:=Ready}
      status: "False"
      timeoutSeconds: ${NODE_NOT_READY_TIMEOUT_SECONDS:=1800}
  remediation:
    triggerIf:
      unhealthyLessThanOrEqualTo: ${MAX_UNHEALTHY_WORKERS:=5}
