"""`storectl doctor`: checks all nodes, and collects a bundle for a bug report."""

import os
import sys
import zipfile
from pathlib import Path
from typing import Any

import click
import msgspec

from cli import exits
from cli.client import call_node, send_request
from cli.commands.options import JSON, STATE
from cli.exits import fail
from cli.output.console import paragraph, show
from cli.output.text import plural, print_line
from cluster.admin.api.base import AdminError, AdminRequest
from cluster.admin.api.diagnosis import Diagnosis, GetDiagnosis
from cluster.admin.api.feed import GetFeed
from cluster.admin.api.healing import GetScrubStatus
from cluster.admin.api.layout import GetLayout, ListLayoutHistory
from cluster.admin.api.settings import GetSettings
from cluster.admin.api.status import GetClusterStatus

_COLOURS = {"ok": "green", "warning": "yellow", "error": "red"}
# A bundle holds only the responses to these requests, none of which has a secret. It never holds files of a node.
_BUNDLED: dict[str, AdminRequest[Any]] = {
    "status": GetClusterStatus(),
    "settings": GetSettings(),
    "layout": GetLayout(),
    "layout-history": ListLayoutHistory(),
    "scrub": GetScrubStatus(),
    "log": GetFeed(kinds=("log",), limit=5000),
    "admin-changes": GetFeed(kinds=("admin",), limit=1000),
}


@click.command("doctor")
@click.option(
    "--bundle",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Also write a ZIP file with the findings, status, settings and recent log of all nodes, without secrets.",
)
@click.option("--strict", is_flag=True, help="Exit with status 1 after a warning, too.")
@STATE
@JSON
def doctor(*, bundle: Path | None, strict: bool, state: Path | None, as_json: bool) -> None:
    """Check the clocks, limits, mounts, certificates, drives and backup of all nodes, and the policies.

    The exit status is 1 if there is an error.
    """
    diagnosis = call_node(state, GetDiagnosis())
    show(diagnosis, _print_diagnosis, as_json=as_json)
    if bundle is not None:
        missing = _write_bundle(bundle, state, diagnosis)
        note = f", except for {', '.join(missing)} (see problems.json)" if missing else ""
        print_line(f"{bundle} holds the bundle{note}.", file=sys.stderr)
    fatal = {"warning", "error"} if strict else {"error"}
    has_failed = any(finding.severity in fatal for finding in diagnosis.findings)
    sys.exit(exits.FAILED if has_failed else exits.OK)


def _print_diagnosis(diagnosis: Diagnosis) -> None:
    for finding in diagnosis.findings:
        where = f"{finding.node_name}: " if finding.node_name else ""
        text = f"{finding.check:<13}{where}{finding.message}"
        paragraph(text, label=f"{finding.severity:<9}", colour=_COLOURS[finding.severity])
    severities = [finding.severity for finding in diagnosis.findings]
    errors = plural(severities.count("error"), "error")
    warnings = plural(severities.count("warning"), "warning")
    print_line()
    print_line(f"{errors} and {warnings} on {plural(len(diagnosis.nodes), 'node')}")


def _write_bundle(path: Path, state: Path | None, diagnosis: Diagnosis) -> list[str]:
    """Writes a new file that only its owner can read, and returns the parts that could not be collected."""
    parts: dict[str, object] = {"diagnosis": diagnosis}
    problems = {}
    for name, request in _BUNDLED.items():
        try:
            parts[name] = send_request(state, request)
        except (AdminError, OSError) as error:
            problems[name] = str(error)
    try:
        with (
            os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file,
            zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive,
        ):
            for name, content in (parts | {"problems": problems}).items():
                archive.writestr(f"{name}.json", msgspec.json.format(msgspec.json.encode(content)))
    except OSError as error:
        fail(f"the bundle cannot be written to {path}: {error.strerror}", exits.FAILED)
    return list(problems)
