"""Knows the arguments with which a successful destroy leaves a resource, or a part of it, on the platform. No I/O.

The provider then reports the resource as destroyed, so only the state before the destroy shows what remains.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from captf_controllers.json_paths import at, text_at


class _Argument(NamedTuple):
    """An argument that keeps something if it has `value`. Its path continues in each item of a list."""

    path: str
    value: bool | str

    def __str__(self) -> str:
        return f"{self.path} = {json.dumps(self.value)}"


#: The arguments that keep the whole resource, whatever its type is.
_KEEP_RESOURCE: Final = (
    # Source: the documentation of hashicorp/aws, for example of aws_lambda_function and aws_db_parameter_group.
    _Argument("skip_destroy", True),
    # Source: the documentation of aws_cloudfront_distribution.
    _Argument("retain_on_delete", True),
    # Source: the documentation of hashicorp/google, for google_project and google_sql_user.
    _Argument("skip_delete", True),
    _Argument("deletion_policy", "ABANDON"),
)
#: By VM type, the arguments that keep a disk. Source: the documentation of each type.
_KEEP_DISK: Final = {
    # `ebs_block_device` does not count, because it also lists the volumes that other resources manage.
    "aws_instance": (_Argument("root_block_device.delete_on_termination", False),),
    "azurerm_virtual_machine": (_Argument("delete_os_disk_on_termination", False),),
    "google_compute_instance": (_Argument("boot_disk.auto_delete", False),),
    "vsphere_virtual_machine": (_Argument("disk.keep_on_remove", True),),
}
#: The types that end with their VM in any case. Source: the documentation of `skip_destroy` for each type.
_ENDS_WITH_VM: Final = frozenset({"aws_volume_attachment"})
#: vSphere's provider gives this label and `keep_on_remove` to each disk that the module does not declare, such as a
#: pod's volume. Source: `DiskRefreshOperation` in vmware/vsphere 2.18.
_FOREIGN_DISK: Final = "orphaned_disk_"


def keeping_argument(type_: str, attributes: object) -> str:
    """Return the argument with which a destroy leaves something behind, such as `skip_destroy = true`, or "".

    The result comes from the tables of this module, so it contains no value of the state.
    """
    if type_ in _ENDS_WITH_VM:
        return ""
    for argument in (*_KEEP_RESOURCE, *_KEEP_DISK.get(type_, ())):
        if argument.value in _values_at(attributes, argument.path.split(".")):
            return str(argument)
    return ""


def keeps_only_a_disk(argument: str) -> bool:
    """Return whether a destroy deletes the VM itself in spite of this result of `keeping_argument`."""
    return any(str(one) == argument for arguments in _KEEP_DISK.values() for one in arguments)


def _values_at(value: object, path: Sequence[str]) -> Iterator[object]:
    if not path:
        yield value
        return
    for block in value if isinstance(value, list) else (value,):
        if not text_at(block, "label").startswith(_FOREIGN_DISK):
            yield from _values_at(at(block, path[0]), path[1:])
