"""Starts the `storectl` command."""

import atexit
import gc
import importlib
import sys
from contextlib import suppress
from pathlib import Path
from types import ModuleType

from storectl._private import claim_server_packages

# The command line that runs storectl in a new process. With -P, the current directory is not searched for modules.
STORECTL_COMMAND = (sys.executable, "-P", "-m", "storectl")
_WORDS_THAT_RUN_NODES = frozenset({"chaos", "server", "start", "temporary"})


def main() -> None:
    """Runs the command that `sys.argv` names, and exits with its status."""
    # The arguments are not parsed yet, because the imports for that take most of a command's memory.
    if _WORDS_THAT_RUN_NODES.isdisjoint(sys.argv):
        yield_memory_to_node()
        _collect_garbage_rarely()
    import_private("cli.main").main(prog_name="storectl")


def _collect_garbage_rarely() -> None:
    """Spares a short command the collections during its imports and at its exit, which take a fifth of its time."""
    gc.set_threshold(50_000, 2, 2)
    atexit.register(gc.freeze)


def yield_memory_to_node() -> None:
    """Makes the kernel end this process first if memory runs out; see proc_pid_oom_score_adj(5).

    A command often runs in the container of a node, where the kernel would otherwise choose the node, which is larger.
    """
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


def import_private(name: str) -> ModuleType:
    """Puts the private directory on the import path, and imports a module from it."""
    claim_server_packages()
    return importlib.import_module(name)


if __name__ == "__main__":
    main()
