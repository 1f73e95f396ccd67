"""The command `node start`. It imports no other command, because a node would keep them in memory while it runs."""

import os
import sys
from pathlib import Path
from typing import Any

import attrs
import click
from click.core import ParameterSource

from cli import exits
from cli.commands.options import CONFIG_FILE, LOCAL_STATE
from cli.exits import exit_on_error, fail, require_linux
from cli.output.text import print_line
from cli.target import refuse_remote
lazy from cli.serve.directories import launch_in
lazy from cli.serve.launch import PLAIN_LAUNCH
lazy from cli.serve.start import start_node
lazy from cli.serve.temporary_node import run_temporary_node
lazy from ext.minio.launch.variables import unused_without_server
lazy from storectl.testing import StoreError, running_store


@click.command("start")
@click.argument("directories", metavar="[DIR]...", nargs=-1)
@click.option(
    "--drives",
    multiple=True,
    metavar="'DIR{1...6}'",
    help="The directories or postgresql:// URLs that are the node's drives. May be repeated.",
)
@click.option(
    "--name",
    help="The node's name in the status, the log and commands. The default is the host name.",
)
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="The address of the S3 listener. :PORT means all IPv4 and IPv6 addresses, and port 0 a free port.",
)
@click.option(
    "--admin-listen",
    metavar="HOST:PORT",
    help="The address of the admin API, the metrics and the console. Without DIR, they are not served by default.",
)
@click.option(
    "--grpc-listen",
    metavar="HOST:PORT",
    help="The address of the gRPC API, which needs the extra `grpc`. By default it is not served.",
)
@click.option(
    "--peer-listen", metavar="HOST:PORT", help="The address for other nodes (UDP and TCP)."
)
@click.option(
    "--peer-address",
    metavar="HOST:PORT",
    help="The address at which other nodes reach this one, if it differs from --peer-listen.",
)
@click.option(
    "--machine",
    metavar="NAME",
    help="The node's failure domain. Give the same name to all nodes of one machine. By default each node is its own.",
)
@click.option(
    "--workers",
    type=click.IntRange(min=1),
    metavar="N",
    help="The most processes that serve clients under load. The default depends on the cores and the memory.",
)
@LOCAL_STATE
@click.option(
    "--erasure", metavar="K+M", help="The numbers of data and parity shards, such as 4+2."
)
@click.option(
    "--bootstrap",
    type=click.IntRange(min=1),
    metavar="NODES",
    default=None,
    help="Form a new cluster of this many nodes on empty drives. This node waits for the others to join.",
)
@click.option(
    "--seed",
    "seeds",
    multiple=True,
    metavar="HOST:PORT",
    help="The peer address of another node, to join its cluster or to find peers that have moved. May be repeated, "
    "and node{1...3}:4000 expands to three.",
)
@click.option(
    "--token-file",
    type=click.Path(path_type=Path),
    help="A file with a join token from `storectl node token`.",
)
@click.option(
    "--secret-file",
    type=click.Path(path_type=Path),
    help="A file with the cluster secret, which replaces --bootstrap and tokens: nodes with the same secret and seeds "
    "form a cluster, or join it. STORECTL_CLUSTER_SECRET can hold the secret instead.",
)
@click.option(
    "--take-over-from",
    metavar="HOST:PORT",
    default="",
    help="Declare that the node which had this peer address is gone for good, so that an outdated copy of its drives "
    "may take its place at another address.",
)
@click.option(
    "--allow-root",
    is_flag=True,
    help="Let root start another user's store. That user then needs `chown -R` to start it again.",
)
@click.option(
    "--memory",
    is_flag=True,
    help="For tests: run an empty store in memory, and print its endpoint and keys for a shell.",
)
@CONFIG_FILE
def node_start(
    *,
    directories: tuple[str, ...],
    state: Path | None,
    bootstrap: int | None,
    seeds: tuple[str, ...],
    token_file: Path | None,
    secret_file: Path | None,
    take_over_from: str,
    memory: bool,
    config_file: Path | None,
    **settings: Any,
) -> None:
    """Start a node.

    A DIR needs no other argument: the node keeps a drive and its state there, serves the console, and prints its
    addresses. Each further DIR holds another drive. To name the drives themselves, use --drives.

    With a new state directory and empty drives, the node first forms a new store, or joins one. A restart needs neither
    --bootstrap nor --seed, but accepts them.
    """
    refuse_remote("it starts a node on this machine")
    require_linux()
    # The remaining options override the settings of the same names. None means that one was not given.
    flags = settings | {
        "drives": settings["drives"] or None,
        "allow_root": settings["allow_root"] or None,
        "state": None if state is None else str(state),
    }
    source = click.get_current_context().get_parameter_source("state")
    if (memory or directories) and source is ParameterSource.ENVIRONMENT:
        flags["state"] = None  # see cli.serve.directories
    if memory:
        listen = flags.pop("listen")
        joining = (bootstrap, seeds, token_file, secret_file, take_over_from)
        if directories or config_file or any(joining) or any(flags.values()):
            fail("--memory can only be combined with --listen", exits.USAGE)
        _run_in_memory(listen or "127.0.0.1:0")
        return
    launch = PLAIN_LAUNCH
    if directories:
        with exit_on_error():
            launch = launch_in(directories)
    start_node(
        config_file,
        flags,
        bootstrap=bootstrap,
        seeds=seeds,
        token_file=token_file,
        secret_file=secret_file,
        take_over_from=take_over_from,
        launch=attrs.evolve(launch, events=unused_without_server(os.environ)),
    )


@click.command("temporary", hidden=True)
@click.argument("directory", type=click.Path(path_type=Path))
@click.argument("listen")
def node_temporary(directory: Path, listen: str) -> None:
    """Run the node of `storectl.testing` until standard input is closed, and then remove DIRECTORY."""
    require_linux()
    run_temporary_node(directory, listen)


def _run_in_memory(listen: str) -> None:
    """Runs a temporary store for tests until it is stopped, and then deletes it."""
    try:
        with running_store(listen=listen) as store:
            for name, value in store.environment.items():
                print_line(f"export {name}={value}")
            sys.stdout.flush()
            sys.exit(store.process.wait())
    except StoreError as error:
        fail(str(error), exits.FAILED)
    except KeyboardInterrupt:
        pass
