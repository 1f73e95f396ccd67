"""Makes the server's packages importable (ADR 100).

Other projects use their names, too, so the wheel keeps them in a private directory. Only the `storectl` command and
the modules for extensions put that directory on the import path.
"""

import importlib
import importlib.util
import sys
from pathlib import Path

_PACKAGES = ("cli", "cluster", "ext", "s3")
_ADVICE = (
    "storectl uses that top-level name itself, so move the other module into a package of your own"
)


def find_server_directory() -> Path:
    """Returns the private directory of the wheel, or the root of a checkout."""
    package = Path(__file__).parent.resolve()
    installed = package / "_server"
    return installed if installed.is_dir() else package.parent  # noqa: FS001 - the import fails next


def read_version() -> str:
    """Returns the version of the server without importing its packages, whose names the caller may use itself."""
    path = find_server_directory() / "cluster/base/version.py"
    spec = importlib.util.spec_from_file_location("version", path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return str(module.__version__)


def claim_server_packages() -> None:
    """Binds the names to the server's packages in this process. Raises ImportError if another module has one."""
    directory = find_server_directory()
    for name in _PACKAGES:
        module = sys.modules.get(name)
        places = [Path(place).resolve() for place in getattr(module, "__path__", ())]
        if module is not None and places != [directory / name]:
            raise ImportError(f"{module!r} is already imported; {_ADVICE}")
    if sys.path[:1] != [str(directory)]:
        sys.path.insert(0, str(directory))
    for name in _PACKAGES:  # all at once, because a program such as pytest changes the path later
        importlib.import_module(name)


def describe_load_error(error: Exception) -> str:
    """Describes why an extension cannot be loaded, with advice if the server may hide one of its modules."""
    name = ""
    if isinstance(error, ImportError):
        name = (error.name or "").partition(".")[0]
    elif isinstance(error, AttributeError):
        name = getattr(error.obj, "__name__", "")
    if name in _PACKAGES:
        return f"{error!r}. If the extension has its own {name!r}: {_ADVICE}"
    return repr(error)
