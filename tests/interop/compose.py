"""Runs a compose file in an Engine. Docker Compose itself parses the file.

MinIO's server images are replaced by ours. Every other service runs on the files of our image, too, and the service of
the image minio/mc has the real client.
"""

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.interop.containers import Container, Engine, find_program
from tests.support.checkout import ROOT

_MC = ROOT / ".cache/interop/bin/mc"


class Project:
    """The services of a file, whose relative paths and named volumes are in `directory`."""

    def __init__(
        self, engine: Engine, file: Path, directory: Path, environment: Mapping[str, str]
    ) -> None:
        command = [
            find_program("docker-compose"),
            f"--file={file}",
            f"--project-directory={directory}",
            "config",
        ]
        parsed = subprocess.check_output([*command, "--format=json"], env=environment, text=True)
        self._model = json.loads(parsed.replace("$$", "$"))
        self._engine, self._directory = engine, directory
        self.services = {
            name: self._describe(name, one) for name, one in self._model["services"].items()
        }

    def up(self) -> None:
        """Starts all services, each after the conditions of its `depends_on`, and waits for all health checks."""
        for name in self.services:
            self._start(name)
        for name, service in self._model["services"].items():
            if "healthcheck" in service or re.search("minio(:|$)|storectl", service["image"]):
                self._wait_healthy(name)

    def wait_completed(self, name: str) -> None:
        """Waits until a job has succeeded."""
        process = self.services[name].process
        assert process is not None
        assert process.wait(300) == 0, self._engine.read_logs()

    def down(self) -> dict[str, int]:
        """Stops all services, and returns their exit statuses."""
        return {name: self._engine.stop(one) for name, one in self.services.items()}

    def _start(self, name: str) -> None:
        if self.services[name] in self._engine.running:
            return
        for other, how in self._model["services"][name].get("depends_on", {}).items():
            self._start(other)
            if how["condition"] == "service_healthy":
                self._wait_healthy(other)
        self._engine.start(self.services[name])

    def _wait_healthy(self, name: str) -> None:
        kind, *check = self._model["services"][name].get("healthcheck", {}).get("test", ["CMD"])
        self._engine.wait_healthy(
            self.services[name], ["sh", "-c", *check] if kind == "CMD-SHELL" else check
        )

    def _describe(self, name: str, service: Any) -> Container:
        mounts, read_only = {}, {"/"} if service.get("read_only") else set()
        for volume in service.get("volumes", ()):
            source = mounts[volume["target"]] = self._directory / volume["source"]
            if volume["type"] == "bind" and not source.exists():
                source.mkdir(parents=True)  # as root, like Docker
            read_only |= {volume["target"]} if volume.get("read_only") else set()
        for secret in service.get("secrets", ()):
            target = Path("/run/secrets", secret.get("target", secret["source"]))
            mounts[str(target)] = Path(self._model["secrets"][secret["source"]]["file"])
        entrypoint = service.get("entrypoint")
        if "minio/mc" in service["image"]:
            if not _MC.exists():
                pytest.skip("mc is not installed: run `make interop`")
            mounts["/usr/bin/mc"], entrypoint = _MC.resolve(), entrypoint or ["mc"]
            read_only.add("/usr/bin/mc")
        return Container(
            names=[service.get("hostname", name), name],
            entrypoint=entrypoint,
            arguments=service.get("command"),
            environment=service.get("environment", {}),
            mounts=mounts,
            read_only=frozenset(read_only),
            user=int(service.get("user", "0").partition(":")[0]),
            has_capabilities="cap_drop" not in service,
        )
