"""One client cannot take what the requests of a process share. See docs/design/shared-resources.md."""

import json

import pytest
import trio
import trio.testing

from cluster.base.requesters import Requester, on_behalf_of
from s3.protocol.messages import BytesBody
from s3.shares import MAX_COSTLY_OPERATIONS, MAX_DELETIONS, MAX_DOCUMENT_MEMORY, wait_for_turn
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD
from tests.support.s3.client import md5_header
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import gateway, request

MIB = 1 << 20
COMPLETE = f"/hostile/key?uploadId={'0' * 32}"


class SlowObjects(FakeObjects):
    """A store in which the costly work for the bucket `hostile` does not end before `gate` is set."""

    def __init__(self):
        super().__init__()
        self.gate = trio.Event()
        self.waiting = 0

    async def _delay(self, bucket):
        if bucket.name == "hostile":
            self.waiting += 1
            await self.gate.wait()

    async def list(self, bucket, **arguments):
        await self._delay(bucket)
        return await super().list(bucket, **arguments)

    async def delete(self, bucket, *arguments, **options):
        await self._delay(bucket)
        return await super().delete(bucket, *arguments, **options)

    async def put(self, bucket, key, put):
        if key == b"copy":
            await self._delay(bucket)
        return await super().put(bucket, key, put)


class StalledBody(BytesBody):
    """A body whose end never arrives."""

    async def readinto(self, buffer):
        return await super().readinto(buffer) or await trio.sleep_forever()


async def begin(service, method, target, body=b"", headers=None):
    """Returns a response that its client has not read yet."""
    body = BytesBody(body) if isinstance(body, bytes) else body
    named = {"content-length": str(body.length)} | (headers or {})
    more = [(name.encode(), value.encode()) for name, value in named.items()]
    return await service.handle(request(method, target, more=more, payload=UNSIGNED_PAYLOAD), body)


async def send(service, *arguments, **options):
    """Returns the status of a request whose response is read at once."""
    response = await begin(service, *arguments, **options)
    response.end(received=0, sent=0, is_complete=True)
    return response.status


async def open_service():
    objects = SlowObjects()
    service = gateway(objects, [])
    for bucket in "hostile", "other":
        assert await send(service, "PUT", f"/{bucket}") == 200
        assert await send(service, "PUT", f"/{bucket}/source", b"data") == 200
    return service, objects


async def list_keys(service, bucket):
    return await send(service, "GET", f"/{bucket}")


async def delete_keys(service, bucket):
    count = 200 if bucket == "hostile" else 20
    entries = "".join(f"<Object><Key>{number}</Key></Object>" for number in range(count))
    body = f"<Delete>{entries}</Delete>".encode()
    return await send(service, "POST", f"/{bucket}?delete", body, md5_header(body))


async def copy_object(service, bucket):
    source = {"x-amz-copy-source": f"{bucket}/source"}
    return await send(service, "PUT", f"/{bucket}/copy", headers=source)


@pytest.mark.parametrize(
    ("operation", "limit"),
    [(list_keys, MAX_COSTLY_OPERATIONS), (delete_keys, MAX_DELETIONS), (copy_object, 16)],
)
async def test_costly_requests_leave_room_for_another_bucket(operation, limit):
    service, objects = await open_service()
    statuses = []

    async def attack():
        statuses.append(await operation(service, "hostile"))

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(attack)
            while not objects.waiting:
                await trio.testing.wait_all_tasks_blocked(0.01)
            assert await operation(service, "other") == 200
            assert objects.waiting < limit
            objects.gate.set()
    assert statuses == [200] * 20


async def test_a_listing_that_cannot_begin_gets_slow_down(autojump_clock):
    service, objects = await open_service()
    async with trio.open_nursery() as nursery:
        for _ in range(MAX_COSTLY_OPERATIONS):
            nursery.start_soon(list_keys, service, "hostile")
        await trio.testing.wait_all_tasks_blocked()
        response = await begin(service, "GET", "/hostile")
        objects.gate.set()
    assert b"<Code>SlowDown<" in response.body


async def test_unfinished_documents_hold_bounded_memory_and_return_it():
    service, _ = await open_service()
    document = bytes(4 * MIB)
    statuses = []

    async def attack():
        statuses.append(await send(service, "POST", COMPLETE, StalledBody(document)))

    async with trio.open_nursery() as nursery:
        for _ in range(12):
            nursery.start_soon(attack)
        await trio.testing.wait_all_tasks_blocked()
        assert set(statuses) == {503}
        assert (12 - len(statuses)) * len(document) < MAX_DOCUMENT_MEMORY
        assert await send(service, "POST", COMPLETE, document) == 503
        assert await send(service, "POST", COMPLETE.replace("hostile", "other"), document) == 400
        nursery.cancel_scope.cancel()
    assert await send(service, "POST", COMPLETE, document) == 400  # it is malformed


async def test_unread_pages_hold_bounded_memory_and_return_it():
    service, objects = await open_service()
    objects.gate.set()
    for bucket, count in ("hostile", 300), ("other", 30):
        for number in range(count):
            await send(service, "PUT", f"/{bucket}/{number}{'%26' * 1000}")
    unread = []
    while (response := await begin(service, "GET", "/hostile")).status == 200:
        unread.append(response)
        assert sum(len(page.body) for page in unread) < MAX_DOCUMENT_MEMORY
    assert b"<Code>SlowDown<" in response.body
    assert await list_keys(service, "other") == 200
    unread.pop().end(received=0, sent=0, is_complete=False)
    assert await list_keys(service, "hostile") == 200


async def test_a_requester_with_many_tasks_gets_no_more_turns_than_one_with_a_single_task():
    turns = []

    async def compute(user, count):
        with on_behalf_of(Requester(user)):
            for _ in range(count):
                await wait_for_turn()
                turns.append(user)

    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(compute, "hostile", 5)
        nursery.start_soon(compute, "other", 5)
    assert turns[:20].count("other") == 5


async def decode_tiny_chunks(service):
    body = b"1\r\nx\r\n" * 40 + b"0\r\n\r\n"
    more = [(b"content-length", b"%d" % len(body)), (b"x-amz-decoded-content-length", b"40")]
    head = request("PUT", "/hostile/key", more=more, payload="STREAMING-UNSIGNED-PAYLOAD-TRAILER")
    return (await service.handle(head, BytesBody(body))).status


async def parse_tags(service):
    document = b"<Tagging><TagSet></TagSet>%b</Tagging>" % (b" " * 2000)
    return await send(service, "PUT", "/hostile/source?tagging", document)


async def evaluate_policy(service):
    return await send(service, "HEAD", "/other/source")


@pytest.mark.parametrize("operation", [decode_tiny_chunks, parse_tags, evaluate_policy])
async def test_computations_of_many_requests_do_not_add_up_in_one_iteration(operation):
    service, _ = await open_service()
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::other/*",
        "Condition": {"StringLike": {"aws:UserAgent": [f"*{'a' * 1000}*"]}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    assert await send(service, "PUT", "/other?policy", policy) == 204
    statuses = []
    iterations = 0

    async def attack():
        statuses.append(await operation(service))

    async with trio.open_nursery() as nursery:
        for _ in range(40):
            nursery.start_soon(attack)
        while len(statuses) < 40:
            iterations += 1
            await trio.lowlevel.checkpoint()
    assert statuses == [200] * 40
    assert iterations >= 40
