"""The examples of docs/vms.md, and the ClusterClass, with their providers' real controllers."""

from __future__ import annotations

import json
from pathlib import Path

import yaml
from hack import release
from tests.e2e.tutorial import KEY
from tests.proxmox import guests
from tests.proxmox.simulator import IMAGE
from tests.proxmox.site import ENDPOINT, RUNBOOKS, TIMEOUT, Guest, Site, decode
from tests.support.modules import write_files
from tests.system.vm_modules.proxmox_page import write_command

from captf_runtime.objects import SECRET
from captf_runtime.testing.waiting import eventually


def cloud_config_files(guest: Guest) -> dict[str, str]:
    assert guest.user_data.startswith("## template: jinja\n#cloud-config\n")
    return {each["path"]: each["content"] for each in yaml.safe_load(guest.user_data)["write_files"]}


def test_k3s_example_provisions_its_first_server_and_its_worker_and_is_deleted(
    site: Site, tmp_path: Path
) -> None:
    site.install("k3s")
    site.create("k3s", "KUBERNETES_VERSION=v1.34.1+k3s1")
    (server,) = site.guests(1)
    files = cloud_config_files(server)
    config = yaml.safe_load(files["/etc/rancher/k3s/config.yaml"])
    assert (config["cluster-init"], config["tls-san"]) == (True, [ENDPOINT])
    assert "disable-cloud-controller" not in config
    assert "anonymous-auth=true" in config["kube-apiserver-arg"]
    assert f"virtual_router_id $(echo {ENDPOINT} |" in files["/etc/captf/virtual-ip.sh"]

    tls = "/var/lib/rancher/k3s/server/tls"
    certificate = tmp_path / "kubernetes.pem"
    guests.write_certificate(
        certificate, files[f"{tls}/server-ca.crt"], files[f"{tls}/server-ca.key"], [ENDPOINT]
    )
    (tmp_path / "clients.pem").write_text(files[f"{tls}/client-ca.crt"])
    with guests.kubernetes_api(ENDPOINT, certificate, tmp_path / "clients.pem") as workload:
        # The provider takes this Secret as the sign that k3s is running.
        workload.create(SECRET, {"metadata": {"name": "k3s-serving"}}, "kube-system")
        site.join(workload, server, f"k3s://{server.name}")
        _, worker = site.guests(2)
        agent = yaml.safe_load(cloud_config_files(worker)["/etc/rancher/k3s/config.yaml"])
        assert (agent["server"], agent["token"]) == (f"https://{ENDPOINT}:6443", config["token"])
        site.join(workload, worker, f"k3s://{worker.name}")
        site.delete()


def test_talos_example_provisions_its_machines_calls_bootstrap_and_is_deleted(
    site: Site, tmp_path: Path
) -> None:
    manifest = "https://example.com/talos-ccm.yaml"
    site.install("talos")
    site.create("talos", f"KUBERNETES_VERSION=v1.34.1 TALOS_VERSION=v1.12 TALOS_CCM_MANIFEST={manifest}")
    *servers, worker = everyone = site.guests(4)
    assert [guest.control_plane for guest in everyone] == [True, True, True, False]
    configs = {}
    for guest in everyone:
        config, *documents = yaml.safe_load_all(guest.user_data)
        configs[guest] = config
        assert [each["hostname"] for each in documents if each["kind"] == "HostnameConfig"] == [guest.name]
        assert config["cluster"]["controlPlane"]["endpoint"] == f"https://{ENDPOINT}:6443"
        assert config["cluster"]["externalCloudProvider"]["enabled"]
    assert configs[worker]["machine"]["type"] == "worker"
    machine, cluster = configs[servers[0]]["machine"], configs[servers[0]]["cluster"]
    assert machine["network"]["interfaces"][0]["vip"] == {"ip": ENDPOINT}
    assert cluster["externalCloudProvider"]["manifests"] == [manifest]

    addresses = [guest.address for guest in servers]
    certificate = tmp_path / "talos.pem"
    guests.write_certificate(
        certificate, decode(machine["ca"]["crt"]), decode(machine["ca"]["key"]), addresses
    )
    with guests.talos_api(certificate, decode(machine["ca"]["crt"])) as bootstrapped:
        status = ("get", "taloscontrolplanes", "-o", "jsonpath={.items[0].status.bootstrapped}")
        eventually(lambda: site.management.kubectl(*status) == "true", timeout=TIMEOUT, pause=2)
    assert set(bootstrapped) == {min(addresses)}

    certificate = tmp_path / "kubernetes.pem"
    guests.write_certificate(
        certificate, decode(cluster["ca"]["crt"]), decode(cluster["ca"]["key"]), [ENDPOINT]
    )
    (tmp_path / "clients.pem").write_text(decode(cluster["ca"]["crt"]))
    with guests.kubernetes_api(ENDPOINT, certificate, tmp_path / "clients.pem") as workload:
        for guest in everyone:
            site.join(workload, guest, guest.provider_id)
        site.delete()


def test_cluster_of_the_proxmox_page_provisions_its_first_machine_and_is_deleted(site: Site) -> None:
    site.install("kubeadm")
    create = ("apply", "--server-side", "-f", "-")
    site.management.kubectl(*create, stdin=release.template("clusterclass-terraform-vms.yaml"))
    site.management.kubectl("wait", "clusterclass/terraform-vms", "--for=condition=VariablesReady")
    write_files(site.folder, {".ssh/id_ed25519.pub": KEY})
    given = (
        f"KUBERNETES_VERSION=v1.34.1 PROXMOX_HOSTS='{json.dumps(site.proxmox.hosts)}' PROXMOX_IMAGE={IMAGE}"
    )
    site.shell(f"{RUNBOOKS['settings']}{given}\n{write_command()}kubectl apply --server-side -f cluster.yaml")
    (server,) = site.guests(1)
    assert server.provider_id == f"captf://{server.name}"
    assert f"{ENDPOINT}:6443" in cloud_config_files(server)["/run/kubeadm/kubeadm.yaml"]
    site.delete()
