"""A request body that arrives in pieces."""


class Raw:
    """A RequestBody over bytes, in pieces."""

    def __init__(self, data, piece=1 << 20, *, length=True):
        self.data, self.piece, self.at = data, piece, 0
        self.length = len(data) if length else None

    async def readinto(self, buffer):
        count = min(len(buffer), len(self.data) - self.at, self.piece)
        buffer[:count] = self.data[self.at : self.at + count]
        self.at += count
        return count


async def drain(body):
    data = b""
    buffer = memoryview(bytearray(30_000))
    while count := await body.readinto(buffer):
        data += bytes(buffer[:count])
    for digest in body.digests:
        digest.update(data)
    return data, body.verify(len(data))
