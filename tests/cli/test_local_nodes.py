"""Commands find the user's only running node, and never choose among several."""

import os
import subprocess
import sys
from contextlib import ExitStack

import click
import pytest
from click.testing import CliRunner

from cli import exits
from cli.commands.options import STATE, confirm
from cli.main import main
from cli.profiles import Endpoint, write_profiles
from cli.target import find_endpoint

# Marks itself as a node does, and runs until its input ends.
MARKED = """
import sys
from cli.local_nodes import mark_as_node
mark_as_node(sys.argv[1])
print(flush=True)
sys.stdin.read()
"""


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("STORECTL_SEARCH_ROOT", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def start_marked(name):
        (tmp_path / name).mkdir()
        command = [sys.executable, "-c", MARKED, tmp_path / name]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert stack.enter_context(process).stdout.readline()
        return process

    with ExitStack() as stack:
        yield start_marked


@click.command()
@STATE
def print_target(state):
    print(state or find_endpoint().url, end="")
    confirm(yes=True)


def run(*arguments, **variables):
    return CliRunner().invoke(print_target, arguments, env=variables)


def test_one_node_is_found_several_are_listed_and_a_killed_one_does_not_count(start, tmp_path):
    assert "no running node" in run().stderr
    first = start("a")
    assert run().stdout == f"{tmp_path}/a"
    assert f"the node at {tmp_path}/a" in run().stderr
    start("b c")
    refused = run()
    assert refused.exit_code == exits.USAGE
    assert f"--state {tmp_path}/a (process {first.pid} " in refused.stderr
    assert f"--state '{tmp_path}/b c' " in refused.stderr
    first.kill()
    first.wait()
    assert run().stdout == f"{tmp_path}/b c"


def test_the_user_is_not_told_to_start_a_node_that_is_still_starting(start, tmp_path):
    start("a")
    result = CliRunner().invoke(main, ["cluster", "status"])
    assert result.exit_code == exits.UNREACHABLE
    assert "is running, but does not answer" in result.stderr
    other = CliRunner().invoke(main, ["cluster", "status", f"--state={tmp_path}"])
    assert "start the node" in other.stderr


def test_a_node_without_its_directory_counts_but_is_not_chosen(start, tmp_path):
    start("a")
    (tmp_path / "a").rmdir()
    assert "lost its state directory" in run().stderr
    start("b")
    assert "2 nodes are running" in run().stderr


def test_the_node_of_another_user_is_only_listed(start, tmp_path, monkeypatch):
    start("a")
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    refused = run()
    assert refused.exit_code == exits.USAGE
    assert f"--state {tmp_path}/a " in refused.stderr


def test_any_sign_of_another_target_takes_precedence(start, tmp_path):
    start("a")
    assert run(XDG_CONFIG_HOME=os.devnull).stdout == f"{tmp_path}/a"
    assert run("--state=/named").stdout == run(STORECTL_STATE="/named").stdout == "/named"
    assert run("--ca-file=ca.pem").exit_code == exits.USAGE
    for name in "STATE", "ENDPOINT", "PROFILE", "TOKEN":
        assert f"STORECTL_{name} is set" in run(**{f"STORECTL_{name}": ""}).stderr
    write_profiles({"default": Endpoint("https://remote", token="a")})
    assert run().stdout == "https://remote"


def test_offline_commands_and_last_resorts_need_the_name_of_the_node(start):
    start("a")
    for command in (
        "cluster restore file", "cluster new-authority drive", "cluster replace-key --yes",
        "cluster recover --old-members-stopped", "node move-state new", "chaos node kill --i-may-lose-data",
    ):  # fmt: skip
        refused = CliRunner().invoke(main, command)
        assert refused.exit_code == exits.USAGE, command
        assert "--state DIR" in refused.stderr


@pytest.mark.parametrize(
    ("command", "notices"),
    [
        ("user add bob", 1),
        ("bucket remove photos", 1),
        ("cluster backup file", 1),
        ("heal give-up-keys drive --yes", 1),
        ("user list", 0),
        ("bucket list", 0),
        ("user add bob --state=/named", 0),
    ],
)
def test_a_change_says_once_which_node_was_found(start, tmp_path, command, notices):
    start("a")
    output = CliRunner().invoke(main, command).stderr
    assert output.count(f"This concerns the store of the node at {tmp_path}/a.") == notices
