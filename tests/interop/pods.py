"""Does for the rendered chart what the kubelet and the StatefulSet controller would, with real nodes as its pods."""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from tests.interop.containers import USER, Container, Engine, make_volume, wait_until
from tests.interop.helm import CHART, succeed


class Release:
    """An installed chart. `secrets` holds the keys and values of each Secret."""

    def __init__(
        self, engine: Engine, directory: Path, secrets: Mapping[str, Mapping[str, str]]
    ) -> None:
        self._engine, self._directory, self._secrets = engine, directory, secrets
        self._objects: dict[str, Any] = {}
        self.pods: dict[int, Container] = {}
        self.endpoints: list[str] = []  # the addresses to which the Service sends requests

    def render(self, *options: str) -> None:
        """Takes the manifests for the pods that are started from now on."""
        text = succeed("helm", "template", "storectl", CHART, "--namespace=storage", *options)
        self._objects = {one["kind"]: one for one in yaml.safe_load_all(text) if one}

    @property
    def _set(self) -> Any:
        return self._objects["StatefulSet"]["spec"]

    @property
    def _container(self) -> Any:
        return self._set["template"]["spec"]["containers"][0]

    def start(self, number: int) -> None:
        name, spec = f"storectl-{number}", self._container
        assert self._set["template"]["spec"]["securityContext"]["runAsUser"] == USER
        environment: dict[str, str] = {}
        for source in spec["envFrom"]:
            environment |= self._secrets[source["secretRef"]["name"]]
        environment |= {one["name"]: self._resolve(one, name) for one in spec["env"]}
        mounts = spec["volumeMounts"]
        pod = self.pods[number] = Container(
            names=[name, f"{name}.{self._set['serviceName']}.storage.svc.cluster.local"],
            arguments=[
                re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], one)
                for one in spec["args"]
            ],
            environment=environment,
            mounts={one["mountPath"]: self._make_volume(name, one["name"]) for one in mounts},
            read_only=frozenset(one["mountPath"] for one in mounts if one.get("readOnly")) | {"/"},
        )
        self._engine.start(pod)

    def passes(self, number: int, probe: str) -> bool:
        request = self._container[probe]["httpGet"]
        port = next(
            p["containerPort"] for p in self._container["ports"] if p["name"] == request["port"]
        )
        return self.pods[number].get_status(request["scheme"].lower(), port, request["path"]) == 200

    def wait_ready(self, *numbers: int) -> None:
        for number in numbers:
            for probe in "startupProbe", "livenessProbe", "readinessProbe":
                wait_until(lambda n=number, p=probe: self.passes(n, p), self._engine.read_logs)
            self.endpoints = [*self.endpoints, self.pods[number].host]

    def delete(self, number: int) -> "subprocess.CompletedProcess[str]":
        """Terminates a pod, and returns the outcome of its preStop hook."""
        pod, begun = self.pods[number], time.monotonic()
        self.endpoints = [host for host in self.endpoints if host != pod.host]
        hook = pod.execute(*self._container["lifecycle"]["preStop"]["exec"]["command"])
        assert self._engine.stop(pod) == 0
        grace = self._set["template"]["spec"]["terminationGracePeriodSeconds"]
        assert time.monotonic() - begun < grace
        return hook

    def delete_claims(self, number: int) -> None:
        shutil.rmtree(self._directory / f"storectl-{number}")

    def _resolve(self, variable: Any, pod: str) -> str:
        match variable:
            case {"value": str(value)}:
                return value
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                return pod
        return self._objects["ConfigMap"]["data"][variable["valueFrom"]["configMapKeyRef"]["key"]]

    def _make_volume(self, pod: str, name: str) -> Path:
        """Returns a volume that belongs to root and to the pod's fsGroup, with the files of its source."""
        path = make_volume(self._directory / pod / name, owner=0, mode=0o2775)
        volumes = {one["name"]: one for one in self._set["template"]["spec"]["volumes"]}
        files, mode = {}, 0o644
        match volumes.get(name):
            case {"configMap": _}:
                files = self._objects["ConfigMap"]["data"]
            case {"projected": {"sources": sources, "defaultMode": mode}}:
                for secret in (source["secret"] for source in sources):
                    values = self._secrets[secret["name"]]
                    files |= {item["path"]: values[item["key"]] for item in secret["items"]}
            case None:
                assert name in [
                    one["metadata"]["name"] for one in self._set["volumeClaimTemplates"]
                ]
                (path / "lost+found").mkdir(exist_ok=True)
        for file, text in files.items():
            (path / file).write_text(text)
            os.chown(path / file, 0, USER)
            (path / file).chmod(mode)
        return path
