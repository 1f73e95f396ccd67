"""Sample headers of SSE-C."""

import base64
import hashlib


def sent(key: bytes = b"k" * 32, source: str = "", **other: str) -> dict[str, str]:
    """Returns the headers that SDKs send for a key."""
    values = {
        "algorithm": "AES256",
        "key": base64.b64encode(key).decode(),
        "key-MD5": base64.b64encode(hashlib.md5(key, usedforsecurity=False).digest()).decode(),
        **{name.replace("_", "-"): value for name, value in other.items()},
    }
    return {
        f"x-amz-{source}server-side-encryption-customer-{name}": value
        for name, value in values.items()
        if value
    }


SENT, OTHER = sent(), sent(b"o" * 32)
