"""The command line on another machine: endpoints, credentials, profiles and completion."""

import json
import os
import stat
import subprocess
import sys
from functools import partial
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from cli import exits
from cli.main import main
from tests.support.e2e.callers import as_root, change, run_storectl

pytestmark = pytest.mark.e2e
# An imitation of macOS. The libraries that adapt to the system are imported first, because they run on the real one.
WITHOUT_LINUX = """
import errno, mmap, os, socket, sys, sysconfig, time, trio, truststore, urllib.request
sysconfig.get_config_vars()
sys.platform, sys.modules["pyeclib"] = "darwin", None
vars(os).pop("RWF_NOWAIT", None)  # the Python of conda-forge lacks it on Linux, too
del os.O_DIRECT, os.O_NOATIME, os.O_PATH, os.fdatasync, os.posix_fadvise, os.posix_fallocate
del os.sched_getaffinity, time.CLOCK_BOOTTIME, mmap.MAP_POPULATE, socket.SO_PEERCRED, errno.EUCLEAN
from storectl.__main__ import main
main()
"""


@pytest.fixture
def remote(node, certificates, tmp_path):
    """Runs a command with the root key pair in its environment."""
    return partial(
        run_storectl,
        tmp_path,
        STORECTL_ENDPOINT=node.admin_url,
        STORECTL_CA_FILE=str(certificates / "cert.pem"),
        AWS_ACCESS_KEY_ID=node.access_key,
        AWS_SECRET_ACCESS_KEY=node.secret_key,
    )


def test_a_remote_command_prints_what_a_local_one_does(node, remote):
    assert remote("user", "add", "a+b@c").returncode == 0
    for command in (("user", "list", "--json"), ("layout", "show")):
        assert remote(*command).stdout == node.storectl(*command).stdout != ""
    assert remote("object", "inspect", "none", "a b+/ü%").returncode == exits.NOT_FOUND
    assert remote("drive", "readmit", "--all").returncode == 0
    assert "the scrub has ended" in remote("scrub", "start", "--wait").stdout
    assert remote("heal", "pause").returncode == 0
    assert "paused" in remote("scrub", "start", "--wait").stderr
    assert remote("heal", "resume").returncode == 0


@pytest.mark.long
def test_another_system_administers_a_store_but_runs_no_node(node, certificates, tmp_path):
    environment = {
        "HOME": str(tmp_path),
        "STORECTL_ENDPOINT": node.admin_url,
        "STORECTL_CA_FILE": str(certificates / "cert.pem"),
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
    }

    def run(*words):
        command = [sys.executable, "-c", WITHOUT_LINUX, *words]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    for words in ("cluster", "status"), ("export",):
        done = run(*words)
        assert done.returncode == 0, done.stderr
    refused = run("node", "start", str(tmp_path / "store"))
    assert (refused.returncode, "container" in refused.stderr) == (exits.CONFIG, True)


def test_failures_have_their_exit_status_and_advice(node, remote):
    for variables, status, advice in (
        ({"STORECTL_CA_FILE": ""}, exits.UNREACHABLE, "--ca-file"),
        ({"STORECTL_CA_FILE": "/nothing"}, exits.UNREACHABLE, "CA file /nothing"),
        ({"STORECTL_ENDPOINT": node.endpoint}, exits.UNREACHABLE, "is this the S3 port?"),
        ({"STORECTL_ENDPOINT": "node1:9900"}, exits.CONFIG, "https://HOST:PORT"),
        ({"AWS_ACCESS_KEY_ID": ""}, exits.CONFIG, "STORECTL_TOKEN"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, exits.FORBIDDEN, "signature"),
        ({"STORECTL_TOKEN": "wrong"}, exits.FORBIDDEN, "invalid"),
        ({"STORECTL_STATE": str(node.state)}, exits.USAGE, "unset one"),
    ):
        run = remote("node", "list", **variables)
        assert (run.returncode, advice in run.stderr) == (status, True), run.stderr
    assert remote("node", "list", f"--state={node.state}", STORECTL_TOKEN="unused").returncode == 0


def test_a_profile_keeps_a_token_in_a_private_file(node, certificates, tmp_path):
    token = change(as_root(node), "/token/create", label="x", actions=["admin:ListNodes"])["token"]
    arguments = ["profile", "set", "lab", node.admin_url, f"--ca-file={certificates}/cert.pem"]
    saved = CliRunner().invoke(main, arguments, token, env={"XDG_CONFIG_HOME": str(tmp_path)})
    assert saved.exit_code == 0
    file, run = tmp_path / "storectl/profiles.json", partial(run_storectl, tmp_path)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert token not in run("profile", "list", "--json").stdout
    assert (
        "admin:ListNodes" in json.loads(run("--profile=lab", "whoami", "--json").stdout)["actions"]
    )
    assert run("node", "list", "--profile=lab", STORECTL_STATE="/unused").returncode == 0
    assert run("drive", "list", STORECTL_PROFILE="lab").returncode == exits.FORBIDDEN
    assert run("node", "list").returncode == exits.USAGE
    file.chmod(0o644)
    assert "other users can read" in run("--profile=lab", "whoami").stderr
    file.chmod(0o600)
    assert run("profile", "remove", "lab").returncode == 0
    assert "no profile lab" in run("--profile=lab", "whoami").stderr


def commands_of(group, path=()):
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from commands_of(command, (*path, name))
        elif not command.hidden:
            yield (*path, name), command


def test_every_command_addresses_the_endpoint_or_says_why_it_cannot(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("1").write_text("{}")
    for path, command in commands_of(main):
        if path[0] in {"profile", "completion"} or not any(
            p.name == "state" for p in command.params
        ):
            continue
        required = [
            word
            for parameter in command.params
            if parameter.required
            for word in (
                *(parameter.opts[:1] if isinstance(parameter, click.Option) else ()),
                getattr(parameter.type, "choices", ["1"])[0],
            )
        ]
        arguments = ["--endpoint=http://127.0.0.1:1", *path, *required]
        run = CliRunner().invoke(main, arguments, "1\n1\n", env={"STORECTL_TOKEN": "x"})
        assert isinstance(run.exception, SystemExit), (path, run.exception)
        assert "--state" not in run.stderr, (path, run.stderr)
        if run.exit_code != exits.USAGE:  # a local command, or one that needs more options
            assert "no node answers at http://127.0.0.1:1" in run.stderr, (path, run.stderr)


def test_bash_completes_commands():
    script = (
        "source <(storectl completion bash); COMP_WORDS=(storectl drive rep); COMP_CWORD=2; "
        '_storectl_completion storectl; echo "${COMPREPLY[@]}"'
    )
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    assert subprocess.check_output(["bash", "-c", script], env=environment) == b"replace\n"
