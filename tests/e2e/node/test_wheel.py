"""The wheel installs one top-level name, and works beside foreign modules that are named like the server's packages."""

import sys
import sysconfig
import venv
import zipfile

import pytest

from tests.support.checkout import ROOT
from tests.support.e2e.building import run

pytestmark = pytest.mark.e2e
SERVER_PACKAGES = ("cli", "cluster", "s3", "ext")
USERS_TEST = f"""
import importlib, urllib.request
from storectl.pytest import s3_store

def test_the_store_runs(s3_store):
    assert urllib.request.urlopen(s3_store.endpoint + "/-/ready").status == 200

def test_the_modules_are_mine():
    assert all(importlib.import_module(name).IS_MINE for name in {SERVER_PACKAGES})
"""


def test_the_wheel_works_beside_foreign_modules(tmp_path):
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=ROOT)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        top_level = {name.split("/")[0] for name in archive.namelist()}
        packed = {name.removeprefix("storectl/_server/") for name in archive.namelist()}
    console = [path for path in (ROOT / "ext/console/static").rglob("*") if path.is_file()]
    assert {str(path.relative_to(ROOT)) for path in console} <= packed
    assert {"ext/grpc/storectl_objects.proto", "ext/grpc/storectl_objects.binpb"} <= packed
    assert {name for name in top_level if not name.endswith(".dist-info")} == {"storectl"}

    venv.create(tmp_path / "venv", symlinks=True)
    python = tmp_path / "venv/bin/python"
    pip = [sys.executable, "-m", "pip", "--python", python]
    run(*pip, "install", "--no-deps", "--no-index", "--no-compile", wheel, cwd=tmp_path)
    # The dependencies are borrowed. Python ignores the .pth files there, so this checkout is not found.
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    project = tmp_path / "project"
    project.mkdir()
    for name in SERVER_PACKAGES:
        (packages / f"{name}.py").write_text("raise ImportError('another project from PyPI')")
        (project / f"{name}.py").write_text("IS_MINE = True")
    (project / "test_mine.py").write_text(USERS_TEST)

    alone = {"PYTHONPATH": str(project), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    assert "2 passed" in run(python, "-m", "pytest", cwd=project, **alone)
    assert "Usage: storectl" in run(python.with_name("storectl"), "--help", cwd=project, **alone)
