"""Runs the node of storectl.testing in the folder given first, at the address given second.

The process that has started it holds its standard input. When that is closed, or the process ends, the node removes the
folder and ends.
"""

import gc
import os
import shutil
import sys
import threading
from pathlib import Path

gc.disable()  # for a store that lives so briefly, a twentieth of its start is worth more than a megabyte
from cli.serve.start import start_node  # noqa: E402

gc.freeze()
gc.enable()


def _end_with_parent(folder: Path) -> None:
    os.read(sys.stdin.fileno(), 1)  # a buffered read holds a lock that the end of the process needs
    while folder.exists():  # the node may write while its files are removed
        shutil.rmtree(folder, ignore_errors=True)
    os._exit(0)


def main() -> None:
    """Runs the node until its parent lets it go."""
    folder, listen = Path(sys.argv[1]), sys.argv[2]
    threading.Thread(target=_end_with_parent, args=(folder,), daemon=True).start()
    (folder / "drive").mkdir()
    flags = {"drives": (str(folder / "drive"),), "state": str(folder / "state"), "listen": listen}
    start_node(None, flags | {"workers": 1}, bootstrap=None, seeds=(), token_file=None)


if __name__ == "__main__":
    main()
