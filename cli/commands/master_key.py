"""`storectl cluster replace-key`: replaces a sealing key that is lost."""

from pathlib import Path
from typing import Any

import click

from cli.asking import ask, show, tell
from cli.options import JSON, STATE
from cli.output import render


@click.command("replace-key")
@click.option("--yes", is_flag=True, help="Do not ask.")
@STATE
@JSON
def replace_key(*, yes: bool, state: Path | None, as_json: bool) -> None:
    """Replace a lost sealing key: all access keys get new secrets. Encrypted objects are lost.

    The node must run; it waits for its key. Secrets that can still be opened are not changed.
    """
    if not yes:
        click.confirm(
            "The root key pair and all access keys whose secrets are lost get new secrets, and their users need to be "
            "told. Objects that were stored encrypted can never be read again; others are untouched. A backup "
            "would spare you all that (storectl cluster restore). Go on?",
            abort=True,
            err=True,
        )
    done: dict[str, Any] = {"root": tell(state, "/sealing-key/replace"), "keys": []}
    try:
        for key in ask(state, "/keys"):
            if key["needs_rotation"]:
                pair = tell(state, "/key/rotate", key=key["access_key"])
                done["keys"].append({"user": key["user"], **pair})
    finally:  # also after an error: the secrets that were made can never be shown again
        show(done, render.replaced_keys, as_json=as_json)
