"""Bucket policies are replaced while anonymous clients read and write through the S3 service of every process.

Policy number n opens only the keys under "n/". So every answer shows whether n was in force, and the changes and the
answers together must be linearizable, also when the process that makes a change dies.
"""

import itertools
import json
from random import Random

import attrs
import trio

from s3.ops.objects import read_body
from s3.policies.language import EVERYTHING
from s3.request import Context, Credential, Identity
from s3.service import S3Service, S3ServiceSettings
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD
from tests.sim.gateways import GatewayWorld
from tests.support.s3.client import Raw
from tests.support.s3.service import ACCESS, NOW, SECRET, FixedHealth, OneKey, request
from tests.support.sim.checkers import Op, ViolationError, check_key

LONG = 70_000  # the size of a body that is not buffered for a retry
POLICIES = 6
_ROOT = Credential(
    identity=Identity(access_key=ACCESS, owner="root", grants=EVERYTHING), secret=SECRET
)


async def send(store, method, target, body=b"", *, signed=True, headers=()):
    """Sends a request to the S3 service on an object store. Returns the status and the body of the response."""
    runtime = store.context.runtime
    service = S3Service(
        Context(objects=store, region="", now=lambda: NOW, offload=runtime.offload), settings=_SETTINGS,
        credentials=OneKey(_ROOT), health=FixedHealth(), rng=Random(1), emit=_raise_failure,
    )  # fmt: skip
    more = [(b"content-length", b"%d" % len(body)), *headers]
    head = request(
        method, target, "good" if signed else "none", more=more, payload=UNSIGNED_PAYLOAD
    )
    response = await service.handle(head, Raw(body))
    if isinstance(response.body, bytes):
        return response.status, response.body
    return response.status, await read_body(response.body, response.length)


_SETTINGS = S3ServiceSettings()


def _raise_failure(event):
    if hasattr(event, "error"):
        raise event.error


def policy(number):
    """Returns the policy that opens the keys under "`number`/" of the bucket "sim" to everyone."""
    statement = {
        "Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:PutObject"],
        "Resource": f"arn:aws:s3:::sim/{number}/*",
    }  # fmt: skip
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()


def _step(in_force, op):
    if op.kind == "put":
        return True, op.value
    return (in_force == op.value) == (op.kind == "get"), in_force


class _World(GatewayWorld):
    shares = (0.0,)  # with extreme settings, few changes would reach their fence
    damages_drives = False


@attrs.define
class _Clients:
    world: _World
    rng: Random
    history: list[Op] = attrs.field(factory=list)
    uploads: dict[str, tuple[int | None, bytes]] = attrs.field(factory=dict)  # status and body
    newest: int = 0  # the last policy that was sent
    is_done: bool = False
    clock: itertools.count = attrs.field(factory=itertools.count)

    def _pick_process(self):
        return self.world.coordinator_of(self.world.pick())

    async def _send(self, process, method, target, body=b"", *, signed=False):
        """Sends a request to a process. Returns the status, or None if it has crashed."""
        status = None
        done = trio.Event()

        async def work():
            nonlocal status
            status, _ = await send(process.store, method, target, body, signed=signed)
            done.set()

        async def until_dead():
            await process.died.wait()
            done.set()

        if not process.died.is_set():
            self.world._nursery.start_soon(work)
            self.world._nursery.start_soon(until_dead)
            await done.wait()
        self.world.trace.log(method, target, status)
        return None if process.died.is_set() else status

    async def change(self):
        """Replaces the policy again and again, and tests each change on a process that has just cached the old one.

        Only the first request of a process after a change meets a stale record, so `use` alone would rarely send a
        given kind of request at that moment.
        """
        while self.newest < POLICIES:
            await trio.sleep(self.rng.choice([0.05, 0.5, 2]))
            witness = self._pick_process()
            revoked = self.newest
            await self._access(witness, revoked, "HEAD")
            self.newest = number = min(self.newest + 1, POLICIES)
            op = Op("put", "policy", number, start=next(self.clock))
            self.history.append(op)
            status = await self._send(
                self._pick_process(), "PUT", "/sim?policy", policy(number), signed=True
            )
            if status == 204:
                op.end, op.outcome = next(self.clock), "ok"
            await self._access(witness, revoked, "PUT", self.rng.choice([5000, LONG, LONG]))
        await trio.sleep(1)
        self.is_done = True

    async def use(self):
        """Sends random requests that depend on one of the latest policies."""
        while not self.is_done:
            await trio.sleep(self.rng.choice([0.01, 0.1, 0.5]))
            number = max(0, self.newest - self.rng.choice([0, 0, 1, 1, 2]))
            method = self.rng.choice(["GET", "HEAD", "PUT"])
            size = self.rng.choice([10, 5000, LONG])
            await self._access(self._pick_process(), number, method, size)

    async def _access(self, process, number, method, size=0):
        """Sends a request that only policy `number` allows, and records the answer. A PUT has `size` bytes."""
        start = next(self.clock)
        if method == "PUT":
            target = f"/sim/{number}/{start}"
            body = self.rng.randbytes(size)
            status = await self._send(process, method, target, body)
            self.uploads[target] = status, body
        else:
            status = await self._send(process, method, f"/sim/{number}/key")
        if status not in {200, 403, 503, 507, None}:
            raise ViolationError(f"{method} was answered with {status}")
        if status in {200, 403}:
            kind = "get" if status == 200 else "lacks"
            self.history.append(
                Op(kind, "policy", number, start=start, end=next(self.clock), outcome="ok")
            )

    async def check(self, store):
        if not check_key(self.history, _step):
            raise ViolationError("a request was judged by a policy that was not in force")
        for target, (status, body) in self.uploads.items():
            found, data = await send(store, "GET", target)
            if (status == 403 and found != 404) or (status == 200 and (found, data) != (200, body)):
                raise ViolationError(
                    f"{target} was answered with {status}, and is read with {found}"
                )


async def scenario(rng, trace):
    """Runs two clients that replace the policy and three that depend on it, under faults."""
    async with trio.open_nursery() as nursery:
        world = _World(rng, nursery, trace)
        with world.extremes.applied():
            await world.settle()
            store, clients = world.processes[world.nodes[0]].store, _Clients(world, rng)
            for target in ("/sim", *(f"/sim/{number}/key" for number in range(POLICIES + 1))):
                for _ in range(10):
                    status, body = await send(store, "PUT", target)
                    if status != 503:
                        break
                assert status in {200, 409}, body
            async with trio.open_nursery() as faults:
                faults.start_soon(world.chaos)
                faults.start_soon(world.collect)
                async with trio.open_nursery() as running:
                    for client in [clients.change] * 2 + [clients.use] * 3:
                        running.start_soon(client)
                faults.cancel_scope.cancel()
            world.end_faults()
            await world.settle()
            await trio.sleep(4)
            await clients.check(world.processes[world.nodes[0]].store)
        nursery.cancel_scope.cancel()
    return clients
