"""Reads and writes the TerraformMachinePoolMachines of one pool, and deletes their Machines."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from captf_controllers.api import annotations as keys
from captf_controllers.api import finalizers, labels, names, reasons, storage_keys
from captf_controllers.api.definitions import to_object
from captf_controllers.api.kinds import API_VERSION, MACHINE, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.api.references import pool_member_of
from captf_controllers.cache.reads import CacheReader
from captf_controllers.json_paths import at
from captf_controllers.metrics import Metrics
from captf_controllers.observe.config import Remediation
from captf_controllers.pool.machines import deletion_timeouts
from captf_controllers.pool.member_status import desired_status, ready_condition
from captf_controllers.pool.member_view import MemberView
from captf_controllers.remediation import (
    annotate_machine,
    remediation_annotations,
    update_exemption,
)
from captf_controllers.status.events import Events
from captf_runtime.client.errors import NotFound
from captf_runtime.client.patches import patch_object, remove_finalizer
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    Kind,
    Object,
    annotations_of,
    finalizers_of,
    generation_of,
    is_deleting,
    name_of,
    owner_references,
    uid_of,
)

KIND = TERRAFORM_MACHINE_POOL_MACHINE


@dataclass(frozen=True, slots=True)
class MemberClient:
    """The requests for the members of the TerraformMachinePool `owner`."""

    client: Verbs
    owner: Owner
    cluster_name: str
    events: Events
    metrics: Metrics

    def list_members(self, cache: CacheReader | None = None) -> dict[str, Object]:
        """Return the TerraformMachinePoolMachines by name, from the API server unless a cache is given."""
        found = self._list(KIND, f"{labels.OWNER_NAME}={names.label_value(self.owner.name)}", cache)
        return {name_of(obj): obj for obj in found if at(obj, "spec", "poolName") == self.owner.name}

    def list_machines(self, pool_label: str, cache: CacheReader | None = None) -> dict[str, Object]:
        """Return the Machines of a MachinePool by member name, from the API server unless a cache is given."""
        found = self._list(MACHINE, f"{labels.POOL_NAME}={pool_label}", cache)
        return {
            name: obj for obj in found if names.is_member_name(self.owner.name, name := pool_member_of(obj))
        }

    def read_member(self, name: str) -> Object | None:
        """Return a TerraformMachinePoolMachine from the API server, or None if it does not exist."""
        with suppress(NotFound):
            return self.client.get(KIND, name, self.owner.namespace)
        return None

    def read_machine(self, name: str, member: str) -> Object | None:
        """Return a Machine from the API server, or None unless it exists and refers to the member."""
        with suppress(NotFound):
            machine = self.client.get(MACHINE, name, self.owner.namespace)
            return machine if pool_member_of(machine) == member else None
        return None

    def _list(self, kind: Kind, selector: str, cache: CacheReader | None) -> list[Object]:
        if cache is not None:
            return cache.list(kind, self.owner.namespace, label_selector=selector)
        try:
            return self.client.list(kind, self.owner.namespace, label_selector=selector).items
        except NotFound:  # The CRD was deleted.
            return []

    def create(
        self, machine_pool: Object, name: str, settings: Mapping[str, Any], *, awaits_node: bool = False
    ) -> Object:
        """Create the object of a member.

        Args:
            settings: its value in `captf_members`.
            awaits_node: see `MemberView.awaits_node`.
        """
        owner = self.owner
        spec = {
            "poolName": owner.name,
            "version": settings["kubernetes_version"],
            "failureDomain": settings["failure_domain"],
        }
        metadata: Object = {
            "name": name,
            "namespace": owner.namespace,
            "labels": {
                **names.owner_labels(owner.kind, owner.name),
                labels.CLUSTER_NAME: self.cluster_name,
                labels.POOL_NAME: names.pool_label_value(name_of(machine_pool)),
            },
            "ownerReferences": [owner.reference().to_dict()],
            "finalizers": [finalizers.POOL_MACHINE],
        }
        if awaits_node:
            metadata["annotations"] = {storage_keys.AWAITS_NODE: "true"}
        obj = {"apiVersion": API_VERSION, "kind": KIND.kind, "metadata": metadata}
        return self.client.create(KIND, obj | {"spec": {k: v for k, v in spec.items() if v}}, owner.namespace)

    def update(self, view: MemberView) -> Object:
        """Write a member's provider ID, origin, owner and status, or remove its finalizer. Return the stored object."""
        obj = view.obj
        if view.can_be_released:
            return remove_finalizer(self.client, KIND, obj, finalizers.POOL_MACHINE)
        metadata, spec = dict(obj["metadata"]), obj["spec"] | {"origin": to_object(view.origin)}
        # Other code may report the provider ID in another format, which would match no Node.
        if view.instance is not None and not (view.spec.provider_id and view.pool.uses_fallback_image):
            spec["providerID"] = view.instance.provider_id
        annotations = dict(annotations_of(obj))
        if storage_keys.AWAITS_NODE in annotations and not view.awaits_node:
            del annotations[storage_keys.AWAITS_NODE]
            metadata["annotations"] = annotations
        if keys.CONFIRM_NO_RESOURCES in annotations_of(obj) and not view.unanswered_job:
            # A later Job may get the name of the confirmed one.
            used = (keys.CONFIRM_NO_RESOURCES, storage_keys.UNANSWERED_JOB)
            metadata["annotations"] = {k: v for k, v in metadata["annotations"].items() if k not in used}
        if not is_deleting(obj):  # A restore can drop the finalizer and leaves an outdated owner UID.
            metadata["finalizers"] = list(dict.fromkeys([*finalizers_of(obj), finalizers.POOL_MACHINE]))
            references = owner_references(obj)
            if not any(one.uid == self.owner.uid for one in references):
                kept = [one for one in references if not self.owner.is_named_by(one)]
                metadata["ownerReferences"] = [one.to_dict() for one in (*kept, self.owner.reference())]
        # A change of the spec increments the generation. Recording that now saves one status write.
        status = desired_status(view) | {"observedGeneration": generation_of(obj) + (spec != obj["spec"])}
        after = {**obj, "metadata": metadata, "spec": spec, "status": status}
        return patch_object(self.client, KIND, obj, after, optimistic_lock=metadata != obj["metadata"])

    def retry(self, member: Object) -> None:
        """End a member's backoff, so that the next apply tries to create or destroy its instance."""
        patch = {"status": {"failure": {"retryTime": None}}}
        self.client.patch(KIND, name_of(member), patch, self.owner.namespace, subresource="status")

    def copy_timeouts(self, machine: Object, machine_spec: Object) -> Object:
        """Give a Machine the deletion timeouts of the MachinePool's template. Return the stored Machine."""
        if changes := deletion_timeouts(machine, machine_spec):
            with suppress(NotFound):
                patch = {"spec": {"deletion": changes}}
                return self.client.patch(MACHINE, name_of(machine), patch, self.owner.namespace)
        return machine

    def annotate_machine(self, view: MemberView, policy: Remediation) -> None:
        """Update the exemption of the member's Machine from health checks, and request or withdraw its remediation."""
        if view.machine is None or not view.has_live_machine:
            return
        has_disks = view.has_data_disks
        machine = update_exemption(self.client, view.machine, has_disks=has_disks)
        if ready := ready_condition(view):
            changes = remediation_annotations(machine, policy, ready.reason, samples=0, has_disks=has_disks)
            annotate_machine(self.client, machine, changes, self.events, self.metrics)

    def delete(self, member: Object) -> None:
        """Delete the object of a member. Its finalizer keeps it until it has no instance."""
        self._delete(KIND, member)

    def skip_drain(self, member: Object) -> Object:
        """Remove a member from the module's input without waiting for its drain. Return the stored object."""
        self.delete(member)
        patch = {"status": {"drained": True}}
        return self.client.patch(KIND, name_of(member), patch, self.owner.namespace, subresource="status")

    def delete_machine(self, machine: Object, cause: str) -> None:
        """Delete a Machine, so that Cluster API drains its Node, and emit an event with the cause."""
        if self._delete(MACHINE, machine):
            note = f"Deleted Machine {name_of(machine)}: {cause}"
            self.events.emit("Normal", reasons.EVENT_MACHINE_DELETED, note)

    def _delete(self, kind: Kind, obj: Object) -> bool:
        with suppress(NotFound):
            self.client.delete(
                kind, name_of(obj), self.owner.namespace, propagation_policy="Background", uid=uid_of(obj)
            )
            return True
        return False
