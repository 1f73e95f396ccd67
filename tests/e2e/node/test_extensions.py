"""The example of docs/extending.md works as written, and faulty extensions are refused or contained."""

import json
import re
import subprocess
import sys
import tomllib

import pytest

from cluster.base.errors import ConfigError
from ext.loading import load_extensions
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.e2e.extensions import install
from tests.support.e2e.node import running_node

GUIDE = (ROOT / "docs/extending.md").read_text()
MODULE, PROJECT, CONFIGURATION, *_ = re.findall(r"```\w+\n(.*?)```", GUIDE, re.DOTALL)
OTHERS = """
import msgspec, trio
from storectl.extensions import Answered, Extension

class Counted(msgspec.Struct):
    buckets: int

class Limits(msgspec.Struct):
    most: int = 1

async def count(node, emit):
    emit(Counted(len(await node.store.list_buckets())))
    await trio.sleep_forever()

def fail(event):
    raise ValueError(f"cannot consume {event.operation}")

def watcher():
    return Extension(task=count, consumers={Answered: fail})

def limited(limits: Limits):
    return Extension()

def nothing():
    pass
"""
OTHER_POINTS = {name: f"others:{name}" for name in ("watcher", "limited", "nothing", "absent")}
OTHER_POINTS |= {"package": "ext.mine:setup", "module": "cli:setup"}


@pytest.mark.long
@pytest.mark.e2e
def test_the_example_works_in_every_process_beside_a_consumer_that_fails(tmp_path):
    site, configuration = tmp_path / "site", tmp_path / "node.toml"
    install(site, "storectl_notice", MODULE, tomllib.loads(PROJECT)["project"]["entry-points"])
    install(site, "others", OTHERS, {"storectl.extensions": OTHER_POINTS})
    configuration.write_text(CONFIGURATION.replace('["notice"]', '["notice", "watcher"]'))
    settings = {"PYTHONPATH": str(site)}
    arguments = ("--config", str(configuration), "--workers=2")
    with running_node(tmp_path, drives=1, arguments=arguments, settings=settings) as node:
        node.wait_logged("Counted buckets=0")
        clients = [Client(node.endpoint, node.access_key, node.secret_key) for _ in range(8)]
        assert clients[0].ask("GET", "/bucket", query="notice=")[0] == 404
        assert clients[0].ask("PUT", "/bucket")[0] == 200
        for client in clients:
            assert client.ask("GET", "/bucket", query="notice=")[2] == b"Maintenance on Sunday"
        for client in clients:
            client.close()
        node.wait_logged("cannot consume Notice")
        command = [sys.executable, "-m", "storectl", "count-buckets", "--state", node.state]
        assert json.loads(subprocess.check_output(["env", f"PYTHONPATH={site}", *command])) == 1


@pytest.mark.parametrize(
    ("names", "settings", "message"),
    [
        (["unknown"], {}, "'unknown' is not installed .installed: absent, .*limited"),
        (["absent"], {}, "'absent' cannot be loaded: AttributeError"),
        (["package"], {}, "has its own 'ext': storectl uses that top-level name"),
        (["module"], {}, "has its own 'cli': storectl uses that top-level name"),
        (["nothing"], {}, "does not return an Extension"),
        (["limited"], {"limited": {"most": "many"}}, "Expected `int`, got `str` - at `..most`"),
        (["limited"], {"limited": {"least": 1}}, "unknown setting ext.limited.least"),
        (["watcher"], {"watcher": {"most": 1}}, "unknown setting ext.watcher.most"),
        ([], {"limited": {}}, "add 'limited' to node.extensions"),
    ],
)
def test_a_mistake_is_explained(tmp_path, monkeypatch, names, settings, message):
    install(tmp_path, "others", OTHERS, {"storectl.extensions": OTHER_POINTS})
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ConfigError, match=message):
        load_extensions(names, settings)


@pytest.mark.e2e
def test_a_broken_command_of_an_extension_breaks_no_other(tmp_path):
    install(tmp_path, "others", "", {"storectl.commands": {"broken": "others:absent"}})
    storectl = ["env", f"PYTHONPATH={tmp_path}", sys.executable, "-m", "storectl"]
    assert b"broken" in subprocess.check_output([*storectl, "--help"])
    done = subprocess.run([*storectl, "broken"], capture_output=True, text=True, check=False)
    assert (done.returncode, "others cannot be loaded" in done.stderr) == (3, True)
