"""The lint rule for imports between tests. `make lint` runs it.

No module imports a test module or a `conftest.py`. A helper may be imported from its own directory and from those
below it. A helper that is needed anywhere else belongs in `tests/support`.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.checkout import ROOT


def find_violations(path: Path, source: str) -> Iterator[str]:
    """Yields a message for each forbidden import of the module at `path`, which is relative to the checkout."""
    for line, module in _find_imports(source):
        if module.name.startswith("test_") or module.name == "conftest":
            yield f"{path}:{line}: imports {module}.py; move what is shared into a helper module"
        elif not module.is_relative_to("tests/support") and module.parent not in path.parents:
            yield f"{path}:{line}: imports {module}.py of another directory; move it to tests/support"


def _find_imports(source: str) -> Iterator[tuple[int, Path]]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import | ast.ImportFrom):
            parent = Path(*getattr(node, "module", "").split("."))
            for alias in node.names:
                module = Path(parent, *alias.name.split("."))
                if module.parts[0] == "tests":
                    yield node.lineno, module if (ROOT / parent).is_dir() else parent


if __name__ == "__main__":
    violations = {
        violation
        for path in ROOT.glob("tests/**/*.py")
        for violation in find_violations(path.relative_to(ROOT), path.read_text())
    }
    sys.exit("\n".join(sorted(violations)) or None)
