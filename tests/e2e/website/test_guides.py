"""Runs the commands of the guides to websites and access logs on a cluster with gateways, which loses a node."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.docs.code_blocks import blocks_of
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.real_clients import in_environment
from tests.support.programs import require

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def run_block(block: str, node: NodeProcess, directory: Path) -> list[str]:
    """Runs commands, and returns their outputs. A command continues on indented lines."""
    address, outputs = node.endpoint.removeprefix("http://"), []
    programs = {
        "aws": [in_environment("awscli", "aws"), "--endpoint-url", node.endpoint],
        "curl": [require("curl"), "--silent", "--noproxy", "*", "--connect-to", f"::{address}"],
        "grep": ["grep"],
    }
    keys = {"AWS_ACCESS_KEY_ID": node.access_key, "AWS_SECRET_ACCESS_KEY": node.secret_key}
    for line in re.split(r"\n(?! )", block.strip()):
        program, *arguments = shlex.split(line)
        if program == "storectl":
            done = node.storectl(*arguments)
        else:
            done = subprocess.run(
                [*programs[program], *arguments],
                cwd=directory,
                env=os.environ | keys,
                capture_output=True,
                text=True,
                check=False,
            )
        assert done.returncode == 0, (line, done.stderr)
        outputs.append(done.stdout)
    return outputs


class ConfiguredPlace(Place):
    """Starts nodes with the file node.toml next to their directories."""

    def node(self, root, *others):
        return super().node(root, *others, f"--config={root.parent / 'node.toml'}")


def test_the_guides(tmp_path):
    *_, access_log_settings = blocks_of("audit-log", "toml")
    settings = [*blocks_of("websites", "toml"), access_log_settings]
    (tmp_path / "node.toml").write_text("".join(settings))
    for name in "index.html", "404.html", "guide/index.html":
        (tmp_path / "public" / name).parent.mkdir(exist_ok=True)
        (tmp_path / "public" / name).write_text(name)
    publish, *redirects, stop_website = blocks_of("websites", "sh")
    enable, partition, read, disable = blocks_of("audit-log", "sh")
    with running_cluster(tmp_path, workers=2, place_of=lambda _: ConfiguredPlace()) as cluster:
        first, second, third = cluster.nodes

        def run(block, node=first):
            return run_block(block, node, tmp_path)

        *_, listed, page = run(publish)
        assert ("handbook.sites.example.net" in listed, page) == (True, "index.html")
        assert "reports/" in run(enable)[-1]
        run(partition)

        third.kill()
        for block in redirects:
            assert run(block, second)[-1] == "guide/index.html"
        run(stop_website)
        visit = "curl http://handbook.sites.example.net/"
        assert "NoSuchWebsiteConfiguration" in run(visit, second)[0]
        for number in range(20):
            with contextlib.closing(cluster.client(1)) as client:
                assert client.ask("PUT", f"/reports/{number}", b"text")[0] == 200

        third.start()
        cluster.wait_ready()
        for node in cluster.nodes:  # all at once, and long before the interval has passed
            node.process.send_signal(signal.SIGTERM)
        assert [node.wait_stopped() for node in cluster.nodes] == [0, 0, 0]
        for node in first, third:
            node.start(wait=False)
        for node in first, third:
            node.wait_ready()
        cluster.wait_ready(0, 2)
        lines = run(read)[-1].splitlines()
        assert sorted(int(line.split()[8]) for line in lines) == list(range(20))
        assert all(" SigV4 - AuthHeader " in line for line in lines)
        run(disable)
