"""A node on real directories that runs in the process of the test."""

import contextlib
import json
from urllib.parse import urlencode

import attrs
import trio

from cluster.node.startup import open_node
from cluster.state.config import Config
from tests.support.e2e.node import lose_directory
from tests.support.node.admin_calls import call_admin
from tests.support.objects.local_store import ThreadRuntime


@attrs.define
class Machine:
    """A node with the directories d1, d2 …, and the operations of its admin socket."""

    root: object
    drives: int = 6
    node: object = None

    def directory(self, number):
        return self.root / f"d{number}"

    def pull(self, number, *, put_in=True):
        """Replaces a disk with an empty one, as after a failure."""
        lose_directory(self.directory(number))
        if put_in:
            self.directory(number).mkdir()

    @contextlib.asynccontextmanager
    async def running(self):
        config = Config(
            drives=(f"{self.root}/d{{1...{self.drives}}}",), state=str(self.root / "state"),
            min_free_mib=0, min_free_ratio=0.0,
        )  # fmt: skip
        async with open_node(config, ThreadRuntime(), {}) as self.node:
            yield self

    async def call(self, method, path, **arguments):
        query = urlencode(arguments) if method == "GET" else ""
        body = json.dumps(arguments).encode() if method == "POST" else b""
        return await call_admin(self.node, method, f"{path}?{query}", body)

    async def ask(self, path, **arguments):
        status, content = await self.call("GET", path, **arguments)
        assert status == 200, content
        return content

    async def tell(self, path, **arguments):
        status, content = await self.call("POST", path, **arguments)
        assert status == 200, content
        return content

    async def refusal(self, **arguments):
        """Returns the error with which both the check and the execution of a replacement are refused."""
        before = self.node.layout, list(self.node.slots.by_id)
        status, content = await self.call("GET", "/drive/replace", **arguments)
        assert await self.call("POST", "/drive/replace", **arguments) == (status, content)
        assert (self.node.layout, list(self.node.slots.by_id)) == before
        return status, content["error"]

    async def wait_for_shards(self, bucket, key):
        """Waits until an object has all its shards, because a PUT does not wait for a late drive."""
        with trio.fail_after(60):
            while True:
                (part,) = (await self.ask("/object", bucket=bucket, key=key))["parts"]
                if all(shard["state"] == "present" for shard in part["shards"]):
                    return
                await trio.sleep(0.05)

    async def row(self, drive):
        return next(row for row in await self.ask("/drives") if row["drive"] == drive)

    async def wait_for_vote(self, drive):
        with trio.fail_after(60):
            while not (await self.row(drive))["votes"]:  # noqa: ASYNC110 - as the command does
                await trio.sleep(0.05)
