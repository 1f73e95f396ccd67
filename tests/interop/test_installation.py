"""The wheel works with the newest and with the lowest versions of its dependencies that it allows."""

import contextlib
import functools
import os
import sys
import tomllib
import urllib.request
import venv
from pathlib import Path

import pytest
import trio
from packaging.requirements import Requirement

from cluster.transport.base import PeerDownError, Traffic
from cluster.transport.greeting import Hello, send_hello
from cluster.transport.tls.contexts import PEER_ALPN, make_joining_context
from tests.support.checkout import ROOT
from tests.support.e2e.building import run
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE
from tests.support.tier.processes import ask
from tests.support.transport.intruders import intrude
from tests.support.transport.networks import ONE, TWO, Cluster, issue

pytestmark = [pytest.mark.interop, pytest.mark.e2e]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
IMPORT_EVERYTHING = """
import importlib, pathlib, storectl, sys
root = pathlib.Path(storectl.__file__).with_name("_server")
sys.path.insert(0, str(root))
for path in root.rglob("[!_]*.py"):
    importlib.import_module(".".join(path.relative_to(root).with_suffix("").parts))
"""


def list_lowest_versions() -> list[str]:
    """Returns a requirement for exactly the lower bound of each dependency, including those of the extras."""
    pins = []
    for group in (PROJECT["dependencies"], *EXTRAS.values()):
        for requirement in map(Requirement, group):
            (lowest,) = (one.version for one in requirement.specifier if one.operator == ">=")
            pins.append(f"{requirement.name}=={lowest}")
    return pins


@pytest.fixture(scope="module")
def install(tmp_path_factory):
    """A function that installs the wheel with the "newest" or the "lowest" dependencies, and returns its command."""
    root = tmp_path_factory.mktemp("installations")
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", root, cwd=ROOT)
    (wheel,) = root.glob("*.whl")

    @functools.cache
    def install(versions: str) -> Path:
        venv.create(root / versions, symlinks=True)
        python = root / versions / "bin/python"
        pins = list_lowest_versions() if versions == "lowest" else []
        pip = [sys.executable, "-m", "pip", "--python", python, "install", "--no-compile"]
        run(*pip, f"{wheel}[{','.join(EXTRAS)}]", *pins, cwd=root)
        return python.with_name("storectl")

    return install


@pytest.mark.parametrize("versions", ["newest", "lowest"])
def test_every_module_can_be_imported(install, tmp_path, versions):
    run(install(versions).with_name("python"), "-c", IMPORT_EVERYTHING, cwd=tmp_path)


@pytest.mark.parametrize(
    ("versions", "transport"),
    [
        ("newest newest newest", "auto"),
        ("newest newest newest", "quic"),
        ("lowest lowest lowest", "auto"),
        ("lowest lowest lowest", "quic"),
        ("lowest newest lowest", "quic"),  # as during a rolling upgrade
    ],
)
def test_a_cluster_serves_its_clients_and_refuses_unauthenticated_ones(
    install, tmp_path, versions, transport
):
    commands = [install(one) for one in versions.split()]

    def place_of(number):
        # The wrapper replaces the three words `python -m cli.main` with the installed command.
        wrapper = ("sh", "-c", 'shift 3; exec "$0" "$@"', str(commands[number]))
        settings = {"STORECTL_NODE_TRANSPORT": transport, "STORECTL_ADMIN_LISTEN": "127.0.0.1:0"}
        return Place(wrapper=wrapper, settings=NO_RESERVE | settings)

    with running_cluster(tmp_path, place_of=place_of) as cluster:
        first, second, third = cluster.nodes

        def storectl(*command):
            return run(commands[0], *command, f"--state={first.state}", cwd=tmp_path)

        storectl("bucket", "create", "data")
        for size in (100, 5_000_000):
            body = os.urandom(size)
            ask(second, "PUT", f"/data/{size}", body)
            assert ask(third, "GET", f"/data/{size}")[1] == body
        assert "6 of 6" in storectl("cluster", "status")
        links = storectl("node", "list")
        assert "quic for" in links
        assert transport != "quic" or "tcp for" not in links
        with urllib.request.urlopen(first.admin_url, timeout=60) as console:
            assert b"storectl" in console.read()
        for port in cluster.peer_ports:
            trio.run(check_that_a_certificate_is_required, port)
        for node in cluster.nodes:
            assert node.stop() == 0
            assert "Traceback" not in node.log.read_text(), node.log.read_text()


async def check_that_a_certificate_is_required(port):
    credentials = issue(Cluster().authority, ONE)
    with trio.fail_after(60):
        reason = await intrude("127.0.0.1", port, credentials, certificate=None, private_key=None)
        assert reason == "a certificate is required"

        context = make_joining_context()
        context.set_alpn_protocols([PEER_ALPN])
        stream = trio.SSLStream(await trio.open_tcp_stream("127.0.0.1", port), context)
        with contextlib.suppress(trio.BrokenResourceError, PeerDownError):
            await send_hello(stream, Hello(credentials.name, TWO, Traffic.CALLS))
            pytest.fail("a client without a certificate was greeted")
        await trio.aclose_forcefully(stream)
