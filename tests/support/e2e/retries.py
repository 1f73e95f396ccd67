"""Sends requests with retries, as the SDKs do."""

import hashlib
import time

from tests.support.e2e.client import Client


def ask(client: Client, method: str, path: str, data: bytes = b"") -> tuple[int, bytes]:
    """Sends a request, and retries a 503 with backoff, as the SDKs do."""
    for pause in (0.1, 0.3, 1, 2, 4):
        status, _, answer = client.ask(method, path, data)
        if status != 503:
            break
        time.sleep(pause)
    return status, answer


def body(size: int) -> bytes:
    return (hashlib.sha256(str(size).encode()).digest() * (size // 32 + 1))[:size]
