"""Builds deploy/Containerfile with buildah, which needs root, but neither a container engine nor a registry.

The base is a minimal Debian from debootstrap with the Python of these tests, in place of python:3.15-slim-trixie.
Layers are kept in .cache/image, so only the first build takes minutes.
"""

import contextlib
import fcntl
import functools
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import attrs
import pytest

from tests.support.checkout import ROOT

_STORAGE = (ROOT / ".cache").resolve() / "image"
_RELEASE = "trixie"
_BASE = f"localhost/python-{_RELEASE}"
_AUTHORITIES = "/run/authorities.pem"  # those of this machine, which may reach PyPI through a proxy
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@attrs.frozen(kw_only=True)
class Image:
    """The id of an image, and its configuration as an engine reads it."""

    id: str
    entrypoint: Sequence[str]
    command: Sequence[str]
    environment: Mapping[str, str]
    volumes: Sequence[str]
    health_check: Sequence[str]

    @contextlib.contextmanager
    def mounted(self) -> Iterator[Path]:
        """Yields a writable copy of the image's files."""
        name = _buildah("from", "--pull-never", self.id)
        try:
            yield Path(_buildah("mount", name))
        finally:
            _buildah("rm", name)

    def save(self, archive: Path, name: str) -> None:
        """Writes the image to a new file, from which an engine loads it under this name."""
        _buildah("push", self.id, f"docker-archive:{archive}:{name}")


@functools.cache
def build_image(checkout: Path = ROOT) -> Image:
    """Builds the image from a checkout, or skips the test."""
    if os.geteuid() or not all(shutil.which(one, path=_PATH) for one in ("buildah", "debootstrap")):
        pytest.skip("building the image needs root, buildah and debootstrap: run `make interop`")
    _STORAGE.mkdir(parents=True, exist_ok=True)
    with (_STORAGE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if _BASE not in _buildah("images"):
            _make_base()
        _buildah(
            "build", "--layers", "--format=docker", "--pull-never", f"--build-arg=BASE={_BASE}", "--tag=storectl",
            f"--volume={ssl.get_default_verify_paths().cafile}:{_AUTHORITIES}:ro",
            f"--file={checkout}/deploy/Containerfile", str(checkout),
        )  # fmt: skip
        found = json.loads(_buildah("inspect", "--type=image", "storectl"))
    config = found["Docker"]["config"]
    assert not config["User"]
    return Image(
        id=found["FromImageID"],
        entrypoint=config["Entrypoint"],
        command=config["Cmd"],
        environment=dict(one.split("=", 1) for one in config["Env"]),
        volumes=list(config["Volumes"]),
        health_check=config["Healthcheck"]["Test"][1:],
    )


def save_pause_image(archive: Path, name: str) -> None:
    """Writes an image whose only process waits, as that of a pod's sandbox does. It needs catatonit."""
    container = _buildah("from", "scratch")
    _buildah("add", container, "/usr/bin/catatonit", "/pause")
    _buildah("config", '--entrypoint=["/pause", "-P"]', container)
    _buildah("commit", "--rm", container, f"docker-archive:{archive}:{name}")


def _make_base() -> None:
    with tempfile.TemporaryDirectory(dir=_STORAGE) as scratch:
        files = Path(scratch, "files")
        _run("debootstrap", "--variant=minbase", _RELEASE, str(files))
        shutil.copytree(
            sys.base_prefix, files / sys.base_prefix.lstrip("/"), symlinks=True, dirs_exist_ok=True
        )
        if not (python := files / "usr/local/bin/python3").is_symlink():
            python.symlink_to(Path(sys.base_prefix, "bin/python3"))
        (files / "etc/pip.conf").write_text(f"[global]\ncert = {_AUTHORITIES}\n")
        name = _buildah("from", "scratch")
        _buildah("add", name, str(files), "/")
    _buildah("config", f"--env=PATH={_PATH}", name)
    _buildah("commit", "--rm", name, _BASE)


def _buildah(*arguments: str) -> str:
    return _run("buildah", f"--root={_STORAGE}/layers", f"--runroot={_STORAGE}/run", *arguments)


def _run(*command: str) -> str:
    environment = os.environ | {"BUILDAH_ISOLATION": "chroot", "PATH": _PATH}
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout.strip()
