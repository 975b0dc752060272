"""Runs cloud-init's own code on a module's data. `test_cloud_init.py` starts it with cloud-init on its path.

Usage: render_with_cloud_init.py FOLDER. It reads `network.json` and `user-data` in the folder, and writes the files of
each renderer and the decoded user data there.
"""

from __future__ import annotations

import json
import sys
from importlib import import_module
from pathlib import Path
from unittest import mock

from cloudinit import helpers, user_data
from cloudinit.net import network_state

SYSCONFIG_TEMPLATES = {
    "control": "etc/sysconfig/network",
    "iface_templates": "%(base)s/network-scripts/ifcfg-%(name)s",
    "route_templates": {
        "ipv4": "%(base)s/network-scripts/route-%(name)s",
        "ipv6": "%(base)s/network-scripts/route6-%(name)s",
    },
}
RENDERERS = {
    "eni": {},
    "netplan": {"features": []},
    "network_manager": {},
    "networkd": {},
    "sysconfig": SYSCONFIG_TEMPLATES,
}

folder = Path(sys.argv[1])
request = json.loads((folder / "network.json").read_text())
with (
    mock.patch.object(network_state, "get_interfaces_by_mac", return_value=request["interfaces"]),
    mock.patch.object(network_state, "find_interface_name_from_mac", request["interfaces"].get),
    mock.patch("cloudinit.util.chownbyname"),
    mock.patch("cloudinit.subp.subp", side_effect=AssertionError("a renderer must not run a command")),
):
    for name, settings in RENDERERS.items():
        renderer = import_module(f"cloudinit.net.{name}").Renderer(settings)
        state = network_state.parse_net_config_data(request["config"], renderer=renderer)
        renderer.render_network_state(state, target=str(folder / name))

message = user_data.UserDataProcessor(helpers.Paths({})).process((folder / "user-data").read_bytes())
[part] = message.get_payload()
(folder / "decoded").write_bytes(part.get_content_type().encode() + b"\n" + part.get_payload(decode=True))
