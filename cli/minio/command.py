"""The command `server`, which starts a node from MinIO's command line and environment. See ext.minio.launch."""

import os

import click

from cli import exits
from cli.exits import require_linux
from cli.serve.standard_streams import reserve_standard_streams
from cli.target import refuse_remote
from cluster.base.version import __version__
from ext.minio.launch.addresses import open_port_early
from ext.minio.launch.command_line import UsageError, parse_command_line
lazy from cli.minio.start import start_as_minio

_UNPARSED = {"ignore_unknown_options": True}


@click.command(context_settings=_UNPARSED)
@click.argument("arguments", metavar="[DIR]...", nargs=-1, type=click.UNPROCESSED)
def server(arguments: tuple[str, ...]) -> None:
    """Start a node with the command line and the environment of `minio server`.

    It takes MinIO's options --address, --console-address, --certs-dir, --json and --quiet, and its MINIO_* variables.
    The log names those that have no effect, and a restriction that would not be enforced is refused. The extension
    `minio` is enabled, and each DIR is used as by `node start`.
    """
    _run(("server", *arguments))


@click.command(hidden=True, context_settings=_UNPARSED)
@click.version_option(__version__, "--version", "-v")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def minio(arguments: tuple[str, ...]) -> None:
    """Stands for the program in `minio server DIR`. See `storectl server --help`."""
    _run(arguments)


def _run(arguments: tuple[str, ...]) -> None:
    refuse_remote("it starts a node on this machine")
    require_linux()
    try:
        line = parse_command_line(arguments)
    except UsageError as error:
        exits.fail(str(error), exits.USAGE)
    reserve_standard_streams()
    s3_sockets = open_port_early(line, os.environ)
    start_as_minio(line, s3_sockets)
