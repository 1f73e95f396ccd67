"""Implements `make cluster`: starts three local nodes with two drives each, and prints what to try next."""

import os
import shlex
import signal
import sys
import time
from pathlib import Path

from cli.demo.administrator import ensure_administrator
from cli.demo.local_cluster import CODE, DRIVES, LocalNode, StartError, start_cluster, stop_cluster
from cli.demo.quickstart import (
    SETTINGS_FOR_MC,
    make_demo_directory,
    read_admin_url,
    write_environment,
)
from cli.exits import require_linux
from cli.serve.launch import ADMIN_PORT, console_address
from cluster.state.directory import CREDENTIALS_FILE, StateDirectory

_DIRECTORY = Path("storectl-cluster")
_NODES = 3
_POLL_SECONDS = 0.1


def main() -> int:
    """Starts the nodes, prints what to try, and waits until they exit. Returns the exit status."""
    require_linux()
    s3 = int(os.environ.get("STORECTL_FIRST_PORT", "9001"))
    peers = int(os.environ.get("STORECTL_FIRST_PEER_PORT", "4001"))
    admin = int(os.environ.get("STORECTL_FIRST_ADMIN_PORT", ADMIN_PORT + 1))
    settings = {name: os.environ.get(name, value) for name, value in SETTINGS_FOR_MC.items()}
    nodes = [
        LocalNode(
            _DIRECTORY,
            number + 1,
            f"127.0.0.1:{s3 + number}",
            f"127.0.0.1:{peers + number}",
            settings=settings,
            admin=console_address(admin + number),
        )
        for number in range(_NODES)
    ]
    make_demo_directory(_DIRECTORY)
    # A start would overwrite the log and the process id of a node that is running.
    if running := [node.directory.name for node in nodes if StateDirectory(node.state).is_locked]:
        print(
            f"storectl: the cluster in {_DIRECTORY}/ is already running ({', '.join(running)}): stop it first",
            file=sys.stderr,
        )
        return 1
    # A node treats SIGHUP as a reload, and would outlive the terminal.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        print(f"starting {_NODES} nodes; their logs are {_DIRECTORY}/node*/log", flush=True)
        start_cluster(nodes)
        _print_instructions(nodes)
        _watch_nodes(nodes)
    except StartError as error:
        print(f"storectl: {error}", file=sys.stderr)
        if "(node.listen)" in str(error):
            print("To use other ports: STORECTL_FIRST_PORT=9101 make cluster", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 0
    finally:
        stop_cluster(nodes)
    return 0


def _print_instructions(nodes: list[LocalNode]) -> None:
    environment = write_environment(_DIRECTORY, nodes[0].state, f"http://{nodes[0].s3}")
    endpoints = "\n".join(
        f"  node {node.number}       http://{node.s3}   console {read_admin_url(node.state)}"
        for node in nodes
    )
    print(
        f"""
storectl is running: a cluster of {_NODES} nodes with {DRIVES} directories each as drives
under {_DIRECTORY}/, erasure code {CODE}.
Every node serves every object, and any one of them may die.
All directories share one disk, and the store does not survive the loss of that disk.

{endpoints}
  keys         in {nodes[0].state}/{CREDENTIALS_FILE} (mode 0600)
  console      {ensure_administrator(_DIRECTORY, nodes[0].state)}

Things to try, in another terminal:

  . {environment}                    # points S3 clients and storectl to node 1
  aws --endpoint-url http://{nodes[0].s3} s3 mb s3://my-bucket
  aws --endpoint-url http://{nodes[0].s3} s3 cp README.md s3://my-bucket/
  mc admin info storectl
  kill -9 $(cat {nodes[1].directory}/pid)
  aws --endpoint-url http://{nodes[2].s3} s3 cp s3://my-bucket/README.md -
  storectl cluster status
  storectl --endpoint {read_admin_url(nodes[2].state)} drive list   # over HTTP, as from another machine

Ctrl-C stops the cluster; `make cluster` restarts it with the same data.
""",
        flush=True,
    )


def _watch_nodes(nodes: list[LocalNode]) -> None:
    """Waits until all nodes have exited. For each one that exits, prints the command that restarts it."""
    running = list(nodes)
    while running:
        for node in list(running):
            status = node.process.poll() if node.process is not None else None
            if status is not None:
                running.remove(node)
                how = f"was killed (signal {-status})" if status < 0 else f"ended (status {status})"
                variables = " ".join(
                    f"{name}={shlex.quote(value)}" for name, value in node.settings.items()
                )
                print(
                    f"node {node.number} {how}; {len(running)} of {_NODES} are running. "
                    "To start it again, in another terminal:\n"
                    f"\n  {variables} {node.command}\n",
                    flush=True,
                )
        time.sleep(_POLL_SECONDS)


if __name__ == "__main__":
    sys.exit(main())
