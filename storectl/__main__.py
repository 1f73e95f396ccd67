"""Starts the `storectl` command.

The server consists of the packages `cli`, `cluster`, `s3` and `ext`. Other projects use these names, too, so the wheel
keeps them in a private directory, and only the process that runs this module puts that directory on its import path.
"""

import importlib
import sys
from pathlib import Path
from types import ModuleType

# The command line that runs storectl in a new process. With -P, the current directory is not searched for modules.
STORECTL_COMMAND = (sys.executable, "-P", "-m", "storectl")


def main() -> None:
    """Runs the command that `sys.argv` names, and exits with its status."""
    import_private("cli.main").main(prog_name="storectl")


def import_private(name: str) -> ModuleType:
    """Puts the private directory on the import path, and imports a module from it."""
    package = Path(__file__).parent
    installed = package / "_server"
    sys.path.insert(0, str(installed if installed.is_dir() else package.parent))  # or a checkout
    return importlib.import_module(name)


if __name__ == "__main__":
    main()
