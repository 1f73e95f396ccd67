"""Key-encryption keys in memory, and the headers that request encryption."""

from cluster.base.errors import DisabledError, NotFoundError
from s3.encryption.segments import SEGMENT
from tests.support.objects.local_store import noise

AES = {"x-amz-server-side-encryption": "AES256"}
KEY = bytes(range(32))
BIG = noise(3 * SEGMENT + 5)
MIB5 = 5 << 20


class Keys:
    """Key-encryption keys in memory. Random bytes come from a counter, so that tests are deterministic."""

    def __init__(self):
        self.keys, self.newest, self.drawn = {b"1": KEY}, b"1", 0

    async def current(self, name=""):
        return self.newest, self.keys[self.newest]

    async def find(self, secret_id, name=""):
        return self.keys[secret_id]

    async def default_secrets(self):
        newest = (await self.current())[1]
        return [newest, *(secret for secret in self.keys.values() if secret != newest)]

    def draw(self, count):
        self.drawn += 1
        return self.drawn.to_bytes(count, "big")


def stored(client, key="k"):
    """What the store has of an object."""
    (state,) = [s for (_, name), s in client.objects.rows.items() if name == key.encode()]
    return client.objects.bodies[state.head.version_ballot]


KMS = {"x-amz-server-side-encryption": "aws:kms"}
KEY_ID = "x-amz-server-side-encryption-aws-kms-key-id"
NAMED = {**KMS, KEY_ID: "shop"}


class NamedKeys(Keys):
    """Keys that also include named ones, each with its own secret."""

    def __init__(self):
        super().__init__()
        # Whether they may be used:
        self.names = {"": True, "aws/s3": True, "shop": True, "old": False}

    def check(self, name):
        if name not in self.names:
            raise NotFoundError("encryption key", name)
        if not self.names[name]:
            raise DisabledError(f"{name} is disabled")

    async def current(self, name=""):
        self.check(name)
        self.keys.setdefault(name.encode(), name.encode().ljust(32))
        return name.encode(), self.keys[name.encode()]

    async def find(self, secret_id, name=""):
        self.check(name)
        assert secret_id == name.encode()
        return self.keys[secret_id]
