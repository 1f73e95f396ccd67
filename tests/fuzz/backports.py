"""What the fuzzed code uses of Python 3.15. The fuzzer has no build for it, and runs on 3.14."""

import base64

_b64decode = base64.b64decode


def b64decode(text, altchars=None, validate=False, *, padded=True, ignorechars=None):
    assert ignorechars in {None, b""}
    if not padded:
        text += "=" * (-len(text) % 4)
    return _b64decode(text, altchars, validate or ignorechars == b"")


def install():
    base64.b64decode = b64decode
