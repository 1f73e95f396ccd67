"""Starts the `storectl` command."""

import importlib
import sys
from types import ModuleType

from storectl._private import claim_server_packages

# The command line that runs storectl in a new process. With -P, the current directory is not searched for modules.
STORECTL_COMMAND = (sys.executable, "-P", "-m", "storectl")


def main() -> None:
    """Runs the command that `sys.argv` names, and exits with its status."""
    import_private("cli.main").main(prog_name="storectl")


def import_private(name: str) -> ModuleType:
    """Puts the private directory on the import path, and imports a module from it."""
    claim_server_packages()
    return importlib.import_module(name)


if __name__ == "__main__":
    main()
