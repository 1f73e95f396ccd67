"""The wheel installs one top-level name, and works beside foreign modules that are named like the server's packages."""

import os
import re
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
import importlib, pytest, urllib.request
from storectl.pytest import s3_store

def test_the_store_runs(s3_store):
    assert urllib.request.urlopen(s3_store.endpoint + "/-/ready").status == 200

def test_the_extension_api_explains_the_conflict():
    import ext
    with pytest.raises(ImportError, match="project/ext.py.* storectl uses that top-level name"):
        import storectl.extensions

def test_the_modules_are_mine():
    assert all(importlib.import_module(name).IS_MINE for name in {SERVER_PACKAGES})
"""
AUTHORS_TEST = """
import pytest, subprocess, sys, urllib.request
from storectl.testing import StoreError, running_store
from test_notice import CONFIG

def test_the_command_the_log_and_the_admin_listener():
    with running_store(config=CONFIG + 'admin.listen = "127.0.0.1:0"') as store:
        command = [sys.executable, "-m", "storectl", "count-buckets", "--state", store.state]
        assert subprocess.check_output(command).strip() == b"0"
        assert b"CountBuckets" in urllib.request.urlopen(store.admin_url + "/api/v1/openapi.json").read()
        assert store.log.is_file()

def test_mistakes_in_the_configuration():
    with pytest.raises(StoreError, match="unknown setting ext.notice.font"):
        running_store(config=CONFIG + "ext.notice.font = 1").__enter__()
    with pytest.raises(ValueError, match="node.workers"):
        running_store(config="node.workers = 2").__enter__()
"""


@pytest.fixture
def wheel(tmp_path):
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=ROOT)
    (wheel,) = tmp_path.glob("*.whl")
    return wheel


@pytest.fixture
def python(tmp_path, wheel):
    """The interpreter of a new environment that has the wheel, and foreign modules with the server's names."""
    venv.create(tmp_path / "venv", symlinks=True)
    python = tmp_path / "venv/bin/python"
    install(python, wheel)
    # The dependencies are borrowed. Python ignores the .pth files there, so this checkout is not found.
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    for name in SERVER_PACKAGES:
        (packages / f"{name}.py").write_text("raise ImportError('another project from PyPI')")
    return python


def install(python, wheel):
    pip = [sys.executable, "-m", "pip", "--python", python]
    run(*pip, "install", "--no-deps", "--no-index", "--no-compile", wheel, cwd=wheel.parent)


@pytest.mark.long
def test_the_wheel_works_beside_foreign_modules(tmp_path, wheel, python):
    with zipfile.ZipFile(wheel) as archive:
        top_level = {name.split("/")[0] for name in archive.namelist()}
        packed = {name.removeprefix("storectl/_server/") for name in archive.namelist()}
    console = [path for path in (ROOT / "ext/console/static").rglob("*") if path.is_file()]
    assert {str(path.relative_to(ROOT)) for path in console} <= packed
    assert "docs/README.md" in packed
    assert {"ext/grpc/storectl_objects.proto", "ext/grpc/storectl_objects.binpb"} <= packed
    assert {name for name in top_level if not name.endswith(".dist-info")} == {"storectl"}

    project = tmp_path / "project"
    project.mkdir()
    for name in SERVER_PACKAGES:
        (project / f"{name}.py").write_text("IS_MINE = True")
    (project / "test_mine.py").write_text(USERS_TEST)

    alone = {"PYTHONPATH": str(project), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    assert "3 passed" in run(python, "-m", "pytest", cwd=project, **alone)
    assert "Usage: storectl" in run(python.with_name("storectl"), "--help", cwd=project, **alone)


@pytest.mark.long
def test_the_extension_of_the_guide_is_tested_and_type_checked_without_a_checkout(tmp_path, python):
    guide = (ROOT / "docs/extending.md").read_text()
    module, metadata, _, test, check_types = re.findall(r"```\w+\n(.*?)```", guide, re.DOTALL)
    # mypy reports the comment as unused if it does not know the type.
    mistake = "Extension(requires=1)  # type: ignore[arg-type]\n"
    project = tmp_path / "project"
    project.mkdir()
    (project / "storectl_notice.py").write_text(module + mistake)
    (project / "pyproject.toml").write_text(metadata)
    (project / "test_notice.py").write_text(test)
    (project / "test_store.py").write_text(AUTHORS_TEST)
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", cwd=project)
    install(python, *project.glob("dist/*.whl"))

    alone = {"PYTHONPATH": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    alone["PATH"] = f"{python.parent}:{os.environ['PATH']}"
    assert "3 passed" in run(python, "-m", "pytest", cwd=project, **alone)
    assert "Success" in run("sh", "-c", check_types, cwd=project, **alone)
