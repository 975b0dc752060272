# Argo CD's health checks for CAPTF and Cluster API, as a merge patch of the ConfigMap argocd-cm. See docs/monitoring.md.
data:
  resource.customizations.health.infrastructure.cluster.x-k8s.io_TerraformCluster: &captf |
    local status = obj.status or {}
    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    local function health(value, condition)
      return {status = value, message = condition.message or condition.reason}
    end

    if obj.metadata.deletionTimestamp then
      return health("Progressing", conditions.Deleting or {message = "The object is being deleted"})
    elseif status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "Waiting for the controller to observe the spec"}
    elseif conditions.Stalled then
      return health("Degraded", conditions.Stalled)
    elseif conditions.Reconciling then
      local waits = conditions.Reconciling.reason == "AwaitingApproval"
      return health(waits and "Suspended" or "Progressing", conditions.Reconciling)
    elseif conditions.Ready and conditions.Ready.status ~= "True" then
      local starting = status.initialization == nil and conditions.InputsApplied ~= nil
      local failed = conditions.Ready.status == "False" and not starting
      return health(failed and "Degraded" or "Progressing", conditions.Ready)
    end
    return {status = "Healthy"}
  resource.customizations.health.infrastructure.cluster.x-k8s.io_TerraformMachine: *captf
  resource.customizations.health.infrastructure.cluster.x-k8s.io_TerraformMachinePool: *captf
  resource.customizations.health.infrastructure.cluster.x-k8s.io_TerraformMachineTemplate: *captf
  resource.customizations.health.infrastructure.cluster.x-k8s.io_TerraformClusterIdentity: *captf
  resource.customizations.health.cluster.x-k8s.io_Cluster: &capi |
    local required = {
      Cluster = {"Available", "ControlPlaneMachinesReady", "WorkerMachinesReady"},
      MachineDeployment = {"Available", "MachinesReady", "MachinesUpToDate"},
    }
    local status = obj.status or {}
    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    for _, name in ipairs(required[obj.kind] or {}) do
      if (conditions[name] or {}).status ~= "True" then
        return {status = "Progressing", message = "Waiting for " .. name}
      end
    end
    local running = obj.kind ~= "MachinePool" or status.phase == "Running" or status.phase == "Scaling"
    local observed = status.observedGeneration == obj.metadata.generation
    return {status = running and observed and "Healthy" or "Progressing"}
  resource.customizations.health.cluster.x-k8s.io_MachineDeployment: *capi
  resource.customizations.health.cluster.x-k8s.io_MachinePool: *capi
