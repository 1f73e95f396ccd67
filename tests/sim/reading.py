"""Reads a whole object from a simulated store."""

from tests.support.sim.content import content

SIZE = 600_000


async def read(store, bucket, key=b"key", size=SIZE):
    found = await store.get(bucket, key)
    reader = await found.open(0, size)
    data = b""
    while (buffers := await reader.next()) is not None:
        data += b"".join(buffers)
    await reader.aclose()
    assert data == content((1, size))
