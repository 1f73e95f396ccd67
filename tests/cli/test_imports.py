"""Commands answer quickly: only `node start` loads a node."""

import subprocess
import sys


def modules_with(module: str, then: str = "pass") -> set[str]:
    """Returns the names of the modules that are loaded when a new process imports this one."""
    script = f"import sys, {module}; {then}; print(*sys.modules)"
    reported = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True
    )
    return set(reported.stdout.split())


def test_a_command_does_not_wait_until_a_node_is_loaded():
    groups = "cli.main.main, cli.main.node, cli.main.cluster_group"
    loaded = modules_with("cli.main", f"[dict(group.commands) for group in ({groups})]")
    assert "cli.commands.access" in loaded
    assert not loaded & {"trio", "apsw", "rich", "cluster.node.running", "cli.serve.node"}


def test_the_status_loads_only_what_it_needs():
    loaded = modules_with(
        "cli.main, cluster.state.relocation", "cli.main.cluster_group.commands['status']"
    )
    assert "cli.commands.status" in loaded
    assert not loaded & {"attrs", "crc32c", "cryptography", "tempfile", "cli.commands.backup"}


def test_the_command_of_an_extension_loads_no_node():
    assert not modules_with("storectl.commands") & {"trio", "apsw", "rich"}


def test_the_start_of_a_node_loads_no_other_command():
    loaded = modules_with("cli.main", "cli.main.node.commands['start']")
    assert "cli.commands.start" in loaded
    assert not loaded & {"cli.commands.nodes", "cli.client", "storectl.testing"}


def test_a_node_loads_no_command_line():
    loaded = modules_with("cli.serve.start")
    assert "cluster.node.running" in loaded
    assert not loaded & {"click", "cli.output.console", "rich", "starlette"}


def test_a_migration_loads_no_node():
    loaded = modules_with("cli.migrate.run, cli.minio.volume_reader.source")
    assert "cluster.node.running" not in loaded
