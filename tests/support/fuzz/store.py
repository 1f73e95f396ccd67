"""A gateway over a store in memory, which turns every internal error and oversized error body into a finding."""

import trio

from s3.service import Failure
from tests.support.s3.client import Raw, md5_header
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import gateway, request

MAX_ERROR_BYTES = 40 << 10


class FuzzedStore:
    """Implements s3.protocol.messages.Handler. Use it inside `run`."""

    def __init__(self):
        self.objects, self.events = FakeObjects(), []
        self._gateway = gateway(self.objects, self.events)
        self.refuse = self._gateway.refuse

    @classmethod
    def run(cls, scenario, *arguments):
        """Runs `scenario(store, *arguments)` on a new store with the bucket "bkt", and returns its result."""
        store = cls()

        async def main():
            await store.objects.create_bucket("bkt", "root", b"")
            return await scenario(store, *arguments)

        result = trio.run(main)
        for event in store.events:
            if isinstance(event, Failure):
                raise event.error
        return result

    async def handle(self, head, body):
        response = await self._gateway.handle(head, body)
        response.end(received=0, sent=0, is_complete=True)
        assert response.status < 400 or len(response.body) <= MAX_ERROR_BYTES
        return response

    async def as_root(self, method, target, body=b"", headers=None):
        """Sends a signed request."""
        items = {"content-length": str(len(body)), **md5_header(body), **(headers or {})}
        more = [(name.encode(), value.encode()) for name, value in items.items()]
        head = request(method, target, more=more, payload="UNSIGNED-PAYLOAD")
        return await self.handle(head, Raw(body))
