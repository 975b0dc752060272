"""Security context settings that a Job must not have, because its pod holds cloud credentials.

Admission rejects these settings. The manager also removes them from the effective Job policy, because an update of a
terminating object is admitted while no webhook answers. All functions are pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from captf_controllers.json_paths import at
from captf_runtime.objects import Object

SAFE_SELINUX_TYPES: Final = frozenset(
    {"", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"}
)
SAFE_SYSCTLS: Final = frozenset(
    {
        "kernel.shm_rmid_forced",
        "net.ipv4.ip_local_port_range",
        "net.ipv4.tcp_syncookies",
        "net.ipv4.ping_group_range",
        "net.ipv4.ip_unprivileged_port_start",
        "net.ipv4.ip_local_reserved_ports",
        "net.ipv4.tcp_keepalive_time",
        "net.ipv4.tcp_fin_timeout",
        "net.ipv4.tcp_keepalive_intvl",
        "net.ipv4.tcp_keepalive_probes",
        "net.ipv4.tcp_rmem",
        "net.ipv4.tcp_wmem",
    }
)


class UnsafeSetting(NamedTuple):
    """A forbidden setting: its path within the security context, and the rule that it breaks."""

    path: str
    rule: str

    @property
    def field(self) -> str:
        """The top-level field of the security context that contains the setting."""
        return self.path.partition(".")[0].partition("[")[0]


def unsafe_container_settings(context: Object) -> Iterator[UnsafeSetting]:
    """Yield the forbidden settings of a container's security context."""
    if context.get("privileged") is True:
        yield UnsafeSetting("privileged", "must not be privileged")
    if context.get("allowPrivilegeEscalation") is True:
        yield UnsafeSetting("allowPrivilegeEscalation", "must not escalate its privileges")
    if at(context, "capabilities", "add"):
        yield UnsafeSetting("capabilities.add", "must not add capabilities")
    if context.get("readOnlyRootFilesystem") is False:
        yield UnsafeSetting("readOnlyRootFilesystem", "must not write to its root file system")
    if context.get("procMount") == "Unmasked":
        yield UnsafeSetting("procMount", "must not see an unmasked /proc")
    yield from _unsafe_common_settings(context)


def unsafe_pod_settings(context: Object) -> Iterator[UnsafeSetting]:
    """Yield the forbidden settings of a pod's security context."""
    for index, sysctl in enumerate(context.get("sysctls") or []):
        if at(sysctl, "name") not in SAFE_SYSCTLS:
            yield UnsafeSetting(f"sysctls[{index}].name", "may set only the safe sysctls")
    yield from _unsafe_common_settings(context)


def _unsafe_common_settings(context: Object) -> Iterator[UnsafeSetting]:
    if context.get("runAsNonRoot") is False:
        yield UnsafeSetting("runAsNonRoot", "must not be allowed to run as root")
    if context.get("runAsUser") == 0:
        yield UnsafeSetting("runAsUser", "must not run as root")
    for profile in ("seccompProfile", "appArmorProfile"):
        if at(context, profile, "type") == "Unconfined":
            yield UnsafeSetting(f"{profile}.type", "must not run unconfined")
    if (at(context, "seLinuxOptions", "type") or "") not in SAFE_SELINUX_TYPES:
        yield UnsafeSetting("seLinuxOptions.type", "must keep a container type")
    for name in ("user", "role"):
        if at(context, "seLinuxOptions", name):
            yield UnsafeSetting(f"seLinuxOptions.{name}", f"must not set an SELinux {name}")
    if at(context, "windowsOptions", "hostProcess") is True:
        yield UnsafeSetting("windowsOptions.hostProcess", "must not be a host process")


def without_settings(context: Object | None, unsafe: Iterable[UnsafeSetting]) -> Object | None:
    """Return the security context without the fields that contain the settings, so that the defaults apply."""
    fields = {setting.field for setting in unsafe}
    return context and {name: value for name, value in context.items() if name not in fields}
