"""Finds digests of the plaintext in a stored record."""

import base64

import msgspec


def stored_digests(client, *digests: bytes) -> list[bytes]:
    """Returns those digests that occur in a record of the store, in any usual encoding."""
    records = (
        msgspec.msgpack.encode([*client.objects.rows.values()])
        + repr(client.objects.parts).encode()
    )
    return [
        digest
        for digest in digests
        for form in (
            digest,
            repr(digest)[2:-1].encode(),
            digest.hex().encode(),
            base64.b64encode(digest),
        )
        if form in records
    ]
