"""Stands in for a provisioner of local disks. Its storage class is `local`, and is not the default one."""

from pathlib import Path
from typing import Any

import httpx2

from tests.support.kubernetes.programs import run

_VOLUMES = "/api/v1/persistentvolumes"


class LocalDisks:
    """Gives each claim an ext4 file system that is tied to one machine, and is lost with it."""

    def __init__(self, api: httpx2.Client, directory: Path) -> None:
        self._api, self._directory = api, directory
        directory.mkdir()
        run(f"mount --bind --make-shared {directory} {directory}")  # machines see later mounts
        storage_class = {
            "metadata": {"name": "local"},
            "provisioner": "example.com/local",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        api.post("/apis/storage.k8s.io/v1/storageclasses", json=storage_class).raise_for_status()

    def reconcile(self) -> None:
        """Creates and destroys disks.

        Like the node cleanup controller of sig-storage-local-static-provisioner, it deletes the claims of a machine
        that no longer exists.
        """
        claims = self._list("/api/v1/persistentvolumeclaims")
        machines = {node["metadata"]["name"] for node in self._list("/api/v1/nodes")}
        for claim in claims:
            metadata = claim["metadata"]
            machine = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
            if machine in machines and not (self._directory / metadata["uid"]).exists():
                self._create(claim, machine)
            elif machine and machine not in machines:
                path = "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"
                options = {"preconditions": {"uid": metadata["uid"]}}
                self._api.request("DELETE", path.format(**metadata), json=options)
        for volume in self._list(_VOLUMES):
            disk = self._directory / volume["metadata"]["name"]
            if volume["status"]["phase"] == "Released" and disk.is_mount():
                run(f"umount --lazy {disk}")
                self._api.delete(f"{_VOLUMES}/{disk.name}")

    def _list(self, path: str) -> list[Any]:
        return self._api.get(path).raise_for_status().json()["items"]

    def _create(self, claim: Any, machine: str) -> None:
        disk = self._directory / claim["metadata"]["uid"]
        run(f"""
            truncate --size 4G {disk}.image
            mkfs.ext4 -q -J size=8 {disk}.image
            mount --mkdir -o loop,noinit_itable {disk}.image {disk}
            rm {disk}.image
        """)
        host = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine]}
        spec = {
            "local": {"path": str(disk)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
            "claimRef": {key: claim["metadata"][key] for key in ("name", "namespace", "uid")},
            "capacity": claim["spec"]["resources"]["requests"],
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
        }
        self._api.post(_VOLUMES, json={"metadata": {"name": disk.name}, "spec": spec})
