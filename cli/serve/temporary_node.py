"""Runs the node of `storectl.testing`, which exits together with its parent process."""

import os
import shutil
import sys
import threading
from pathlib import Path

from cli.serve.start import start_node
from cluster.base.presence import is_visible
from cluster.state.directory import DEFAULT_DRIVE, DEFAULT_STATE


def run_temporary_node(directory: Path, listen: str) -> None:
    """Runs a node on one drive below `directory`, with the settings of the file node.toml there.

    The parent process holds the other end of standard input. When it closes that, or ends, the node removes the
    directory and exits.
    """
    threading.Thread(target=_end_with_parent, args=(directory,), daemon=True).start()
    os.environ["XDG_STATE_HOME"] = os.devnull  # nothing may be left in the home directory
    drive = directory / DEFAULT_DRIVE
    drive.mkdir()
    flags = {"drives": (str(drive),), "state": str(directory / DEFAULT_STATE), "listen": listen}
    file = directory / "node.toml"
    start_node(
        file, flags | {"workers": 1}, bootstrap=None, seeds=(), token_file=None, secret_file=None
    )


def _end_with_parent(directory: Path) -> None:
    # A buffered read would hold a lock that the interpreter needs to shut down.
    os.read(sys.stdin.fileno(), 1)
    while is_visible(directory):  # the node may write while its files are removed
        shutil.rmtree(directory, ignore_errors=True)
    os._exit(0)
