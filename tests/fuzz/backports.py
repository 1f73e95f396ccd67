"""What the fuzzed code uses of Python 3.15. The fuzzer has no build for it, and runs on 3.14."""

import base64
import re
from importlib.machinery import SourceFileLoader

_b64decode = base64.b64decode
_get_data = SourceFileLoader.get_data
_LAZY = re.compile(rb"^lazy (?=import |from )", re.MULTILINE)


def b64decode(text, altchars=None, validate=False, *, padded=True, ignorechars=None):
    assert ignorechars in {None, b""}
    if not padded:
        text += "=" * (-len(text) % 4)
    return _b64decode(text, altchars, validate or ignorechars == b"")


def get_data(loader, path):
    """Reads a source file with its lazy imports as ordinary ones."""
    data = _get_data(loader, path)
    return _LAZY.sub(b"", data) if str(path).endswith(".py") else data


def install():
    SourceFileLoader.get_data = get_data
    base64.b64decode = b64decode
