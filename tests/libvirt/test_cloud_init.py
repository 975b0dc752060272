"""The data of the shipped modules, as the cloud-init of Debian's package reads it. The package is not installed."""

from __future__ import annotations

import base64
import gzip
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.cloud_init import ADDRESSES, cloud_init_values
from tests.system.module_image import EXAMPLES

from captf_controllers.authoring.runtime import Runtime
from captf_controllers.localenv.environment import find_runtime

PACKAGES = ("cloud-init", "python3-configobj", "python3-six")
BOOTSTRAP = b"## template: jinja\n#cloud-config\nruncmd: [kubeadm join]\n"
#: For each renderer, the setting that turns on DHCP.
DHCP = {
    "eni": "iface ens192 inet dhcp",
    "netplan": "dhcp4: true",
    "network_manager": "method=auto",
    "networkd": "DHCP=ipv4",
    "sysconfig": "BOOTPROTO=dhcp",
}


@pytest.fixture(scope="module")
def cloud_init(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("cloud-init")
    subprocess.run(["apt-get", "download", "-qq", *PACKAGES], cwd=folder, check=True)
    for package in folder.glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, folder], check=True)
    return folder / "usr/lib/python3/dist-packages"


@pytest.mark.parametrize(
    ("addresses", "bootstrap"),
    [("DHCP", BOOTSTRAP), ("dual stack", gzip.compress(BOOTSTRAP))],
    ids=["DHCP", "static and gzip"],
)
def test_every_renderer_configures_an_interface_that_is_not_named_eth0(
    cloud_init: Path, tmp_path: Path, addresses: str, bootstrap: bytes
) -> None:
    module = tmp_path / "module"
    others = shutil.ignore_patterns("main.tf", "outputs.tf", "variables.tf")
    shutil.copytree(EXAMPLES / "libvirt/machine", module, ignore=others)
    (module / "main.tf").write_text(
        'locals { interface_count = 1 }\noutput "user_data" { value = nonsensitive(local.user_data) }'
    )
    _, network, [mac] = cloud_init_values(
        Runtime(find_runtime()),
        module,
        captf_addresses=ADDRESSES[addresses],
        bootstrap_data=base64.b64encode(bootstrap).decode(),
    )
    outputs = json.loads((module / "terraform.tfstate").read_text())["outputs"]
    (tmp_path / "user-data").write_text(outputs["user_data"]["value"])
    (tmp_path / "network.json").write_text(json.dumps({"config": network, "interfaces": {mac: "ens192"}}))
    script = Path(__file__).with_name("render_with_cloud_init.py")
    subprocess.run(
        [sys.executable, script, tmp_path], env=os.environ | {"PYTHONPATH": cloud_init}, check=True
    )

    assert (tmp_path / "decoded").read_bytes() == b"text/jinja2\n" + BOOTSTRAP
    for renderer, dhcp in DHCP.items():
        text = "".join(path.read_text() for path in (tmp_path / renderer).rglob("*") if path.is_file())
        assert (mac if renderer == "netplan" else "ens192") in text, renderer
        assert not re.search("nameservers|DNS", text), renderer
        assert not re.search(r"(?<!\w)::/64", text), renderer
        expected = [dhcp] if addresses == "DHCP" else ["192.0.2.5", "192.0.2.1", "2001:db8::5", "2001:db8::1"]
        assert [each for each in expected if each not in text] == [], renderer
