"""Warns if the cluster autoscaler can erase the data disks of the MachineDeployment of a new MachineHealthCheck.

A cluster template creates the check last, so the deployment and its template exist by then. `capi.vms_class` has the
same warning for the groups of a topology.
"""

from __future__ import annotations

from captf_controllers.api.kinds import GROUP, MACHINE_DEPLOYMENT, TERRAFORM_MACHINE_TEMPLATE
from captf_controllers.api.labels import DEPLOYMENT_NAME
from captf_controllers.api.names import is_valid_object_name
from captf_controllers.capi.health_checks import autoscaler_warning, has_data_disks
from captf_controllers.json_paths import at, text_at
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object


def health_check_warnings(client: Verbs, check: Object, namespace: str) -> list[str]:
    """Return the warnings about a MachineHealthCheck.

    Raises:
        ApiError: The MachineDeployment or its template cannot be read.
    """
    name = text_at(check, "spec", "selector", "matchLabels", DEPLOYMENT_NAME)
    if not is_valid_object_name(name):
        return []
    deployment = client.get(MACHINE_DEPLOYMENT, name, namespace)
    reference = at(deployment, "spec", "template", "spec", "infrastructureRef")
    template_name = text_at(reference, "name")
    kind = (text_at(reference, "apiGroup"), text_at(reference, "kind"))
    if kind != (GROUP, TERRAFORM_MACHINE_TEMPLATE.kind) or not is_valid_object_name(template_name):
        return []
    template = client.get(TERRAFORM_MACHINE_TEMPLATE, template_name, namespace)
    if not has_data_disks(at(template, "spec", "template", "spec", "variables")):
        return []
    warning = autoscaler_warning(deployment, name)
    return [warning] if warning else []
