"""The command line of `storectl salvage`, and its report."""

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import click

from cli import exits
from cli.commands.backup import PASSPHRASE, read_backup
from cli.commands.options import INDEX_DIRECTORIES, JSON, LOCAL_STATE
from cli.exits import fail, require_linux
from cli.output.console import paragraph
from cli.output.text import escaped, format_size
from cli.salvage.output import MANIFEST_FILE, read_manifest
from cli.target import refuse_remote
from cluster.base.errors import ConfigError
from cluster.base.presence import is_visible
from cluster.state.config import expand_directories, expand_drives
from cluster.state.directory import DEFAULT_DRIVE, HIDDEN_HOME, StateDirectory
from cluster.state.locations import DriveUrl, only_directories
lazy from cli.salvage.run import Selection, Summary, salvage
lazy from cli.serve.runtime import raise_open_file_limit


@click.command("salvage")
@click.option(
    "--drives",
    multiple=True,
    required=True,
    metavar="'DIR{1...6}'",
    help="Drives of any nodes of the store. May be repeated.",
)
@click.option(
    "--to",
    "target",
    required=True,
    type=click.Path(path_type=Path),
    help="A new or empty directory for the objects.",
)
@click.option("--bucket", "buckets", multiple=True, help="Only this bucket. May be repeated.")
@click.option("--prefix", default="", help="Only keys with this prefix.")
@click.option(
    "--snapshot", metavar="NAME", help="The objects as this snapshot of the one --bucket has them."
)
@click.option(
    "--backup",
    type=click.Path(path_type=Path),
    help="A file from `cluster backup`, to decrypt encrypted objects. --state works too.",
)
@click.option(
    "--tier-copies",
    multiple=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="A directory into which the prefix of a tier was downloaded. May be repeated.",
)
@INDEX_DIRECTORIES
@PASSPHRASE
@LOCAL_STATE
@JSON
def salvage_command(
    *,
    drives: tuple[str, ...],
    index_directories: tuple[str, ...],
    target: Path,
    buckets: tuple[str, ...],
    prefix: str,
    snapshot: str | None,
    backup: Path | None,
    tier_copies: tuple[Path, ...],
    passphrase_file: Path | None,
    state: Path | None,
    as_json: bool,
) -> None:
    """Copy the objects of a stopped store from its drives into a directory.

    It needs no quorum and never writes to the drives, which may be faulty, damaged or mounted read-only. Current
    versions go to objects/BUCKET/KEY, older ones to versions/, and those whose keys are not usable as paths to
    renamed/. manifest.jsonl lists the key, path and metadata of each. Objects that cannot be decoded are reported.
    If indexes are lost, the data that only shard files name goes to unlisted/.

    The exit status is 0 if every object was written. It is 1 if some were not, or if too few drives are left to know
    all objects.
    """
    if snapshot is not None and len(buckets) != 1:
        raise click.UsageError("--snapshot needs exactly one --bucket")
    refuse_remote("it reads the drives of a stopped store")
    require_linux()
    os.umask(0o077)  # the objects are written decrypted
    raise_open_file_limit()
    try:
        summary = salvage(
            _find_directories(drives),
            target,
            Selection(buckets=frozenset(buckets), prefix=os.fsencode(prefix), snapshot=snapshot),
            read_backup(backup, passphrase_file) if backup is not None else None,
            StateDirectory(state) if state is not None else None,
            tier_copies,
            expand_directories(index_directories),
        )
    except ConfigError as error:
        fail(str(error), exits.CONFIG)
    except OSError as error:
        fail(
            f"writing to {target} failed, and the salvage is incomplete: {error}. Run it again with another "
            "directory; --bucket and --prefix divide the objects among several",
            exits.FAILED,
        )
    (_print_json if as_json else _print_text)(summary, target)
    sys.exit(exits.OK if summary.is_complete else exits.FAILED)


def _failures(summary: Summary, target: Path) -> Iterator[dict[str, Any]]:
    if not summary.failed:
        return
    for entry in read_manifest(target):
        if "error" in entry:
            yield {name: entry[name] for name in ("bucket", "key", "version_id", "error")}


def _print_json(summary: Summary, target: Path) -> None:
    """Prints one JSON object. Its last member may be too long to hold in memory."""
    fields = {"complete": summary.is_complete, "manifest": str(target / MANIFEST_FILE)}
    print(json.dumps(fields | attrs.asdict(summary)).removesuffix("}"), end=', "failures": [')
    for number, failure in enumerate(_failures(summary, target)):
        print("," if number else "", json.dumps(failure), sep="\n", end="")
    print("]}")


def _print_text(summary: Summary, target: Path) -> None:
    for failure in _failures(summary, target):
        version = "" if failure["version_id"] == "null" else f" (version {failure['version_id']})"
        name = f"{failure['bucket']}/{failure['key']}{version}"
        print(escaped(f"not salvaged: {name}: {failure['error']}"))
    for warning in (*summary.warnings, *summary.gaps):
        paragraph(warning, label="warning: ", colour="yellow")
    renamed = f", {summary.renamed:,} of them in renamed/" if summary.renamed else ""
    paragraph(
        f"Objects written to {target}: {summary.written:,} ({format_size(summary.written_bytes)}){renamed}."
    )
    failed = f"{summary.failed:,}"
    if summary.gaps:
        failed = f"at least {failed}" if summary.failed else "unknown"
        failed += ", because the metadata is incomplete"
    paragraph(f"Objects not salvaged: {failed}.")
    paragraph(f"Keys, paths and metadata are in {target / MANIFEST_FILE}.")


def _find_directories(patterns: tuple[str, ...]) -> list[Path]:
    """Expands the patterns of --drives. Raises ConfigError for a URL."""
    locations = expand_drives(patterns)
    urls = [location for location in locations if isinstance(location, DriveUrl)]
    if urls:
        raise ConfigError(
            f"salvage reads only directories, and {urls[0]} is not one. Repair or restore it with its own tools, and "
            "start a node on it; `storectl cluster recover` accepts a drive that was restored from a backup"
        )
    return [_find_drive(directory) for directory in only_directories(locations)]


def _find_drive(named: Path) -> Path:
    """Returns the drive within a DIR of `node start DIR...`, or else `named`."""
    inner = (named / DEFAULT_DRIVE, named / HIDDEN_HOME / DEFAULT_DRIVE)
    return next(filter(is_visible, inner), named)
