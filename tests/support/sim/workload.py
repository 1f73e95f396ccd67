"""Generates client operations on buckets and objects, and records their history."""

import contextlib
from itertools import count

import attrs
import trio

from cluster.base.errors import (
    ClusterError,
    ExistsError,
    NotEmptyError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
    UnavailableError,
)
from cluster.objects.model import Absent, ETagIn
from cluster.objects.read.source import object_source
from cluster.register.keys import object_row
from tests.support.sim.checkers import PREFIX, ListPage, Op, ViolationError
from tests.support.sim.content import border_sizes, content, put_request, tag_of, value_of
from tests.support.sim.uploads import Multipart

TURNS = {
    "put": 20, "get": 22, "head": 6, "delete": 12, "remove": 3, "create": 7, "replace": 8, "copy": 4,
    "open": 4, "part": 5, "complete": 5, "abort": 1, "list parts": 1, "list uploads": 2, "list": 12,
    "buckets": 1, "drop bucket": 2, "clear bucket": 1,
}  # fmt: skip
UPLOAD_TURNS = {"open", "part", "complete", "abort", "list parts", "list uploads"}
KEYS = (b"a", b"b/1", b"b/2", b"b/2/x", b"b0", b"c", b"c/", b"d/e/f")
SPANS = (
    (b"", b""),
    (b"", b""),
    (b"", b"/"),
    (b"", b"/"),
    (b"b", b"/"),
    (b"b/", b"/"),
    (b"b/", b""),
    (b"c", b""),
)
LIVE_SECONDS = 5.0  # the time limit of an operation after the faults have ended
STILL_BUCKET = "still"  # a world may keep one of this name, which no client touches


@attrs.define(kw_only=True)
class WorkloadProfile:
    """The parameters of the workload for one seed."""

    names: tuple[str, ...]
    keys: tuple[bytes, ...]
    heat: tuple[int, ...]  # weights of the keys
    sizes: tuple[int, ...]
    pauses: tuple[float, ...]
    timeouts: tuple[float, ...] = (0.01, 30, 30, 30, 30)
    clients: int
    step_count: int
    clock_advances: int  # how often the wall clocks jump ahead

    @classmethod
    def draw(cls, rng, k, block, chunk, pauses):
        """Returns random parameters."""
        keys = KEYS[: rng.choice([1, 3, 5, len(KEYS)])]
        sizes = border_sizes(k, block, chunk)
        clients, step_count = rng.choice([(2, 10), (3, 10), (4, 10), (5, 13), (1, 30)])
        return cls(
            names=("sim", "other", "third")[: rng.choice([1, 1, 2, 3])],
            keys=keys,
            heat=tuple(rng.choice([1, 1, 6]) for _ in keys),
            sizes=rng.choice([sizes, sizes, (0, 1, 100), (*sizes[:-1], 100, 100, 100)]),
            pauses=pauses,
            clients=clients,
            step_count=step_count,
            clock_advances=rng.choice([0, 0, 0, 1, 3]),
        )


class Workload(Multipart):
    """All clients of a run.

    `acknowledged(row, version_ballot)` is called as soon as a write is acknowledged.
    """

    def __init__(self, rng, trace, client_profile):
        super().__init__()
        self.rng, self.trace, self.client_profile = rng, trace, client_profile
        self.history: list[Op] = []  # of keys: (incarnation, key)
        self.names: list[Op] = []  # of bucket names
        self.pages: list[ListPage] = []
        self.numbers = count(1)
        self.held = {}  # the bucket that was last seen under each name, which may be stale
        self.acknowledged = lambda row, version_ballot: None

    async def run_step(self, store, who):
        """Runs one random step of a client."""
        rng = self.rng
        name = rng.choice(self.client_profile.names)
        kind = rng.choices(list(TURNS), list(TURNS.values()))[0]
        if kind == "buckets":
            await self.list_buckets(store, who)
            return
        bucket = self.held.get(name) if rng.random() < 0.3 else None
        if bucket is None:
            answered, bucket = await self.find(store, name, who)
            if answered and bucket is None:
                await self.create_bucket(store, name, who)
        if bucket is None:
            return
        if kind in {"drop bucket", "clear bucket"}:
            await self.drop_bucket(store, bucket, who, clear=kind == "clear bucket")
        elif kind == "list":
            await self.list_pages(store, bucket, who)
        elif kind in UPLOAD_TURNS:
            await self.run_upload_step(kind, store, bucket, who)
        else:
            await self.on_key(kind, store, bucket, self.draw_key(), who)

    def draw_key(self):
        """Returns a random key, with a bias towards hot keys."""
        return self.rng.choices(self.client_profile.keys, self.client_profile.heat)[0]

    def draw_value(self):
        """Returns a value with a unique number and a random size."""
        return next(self.numbers), self.rng.choice(self.client_profile.sizes)

    # -- outcomes

    async def attempt(self, op, who, work, *words):
        """Runs `work`, and records the outcome in `op`. Returns whether it is ok or refused."""
        op.start = trio.current_time()
        error = None
        try:
            with trio.move_on_after(self.rng.choice(self.client_profile.timeouts)) as scope:
                await work()
                op.outcome = "ok"
            if scope.cancelled_caught:
                op.outcome = "failed" if op.kind == "put" and op.value is None else "unknown"
        except (PreconditionError, ExistsError, NotEmptyError) as caught:
            op.outcome, error = "refused", caught
        except OutcomeUnknownError as caught:
            op.outcome, error = "unknown", caught
        except ClusterError as caught:
            op.outcome, error = "failed", caught
        done = op.outcome in {"ok", "refused"}
        op.end = trio.current_time() if done else float("inf")
        self.trace.log(who, *(words or (op.kind,)), op.key, op.value, op.outcome, error or "")
        return done

    def note_gone(self, bucket, start, error):
        """Records that the bucket no longer exists, if `error` says so."""
        if isinstance(error, NotFoundError) and error.kind == "bucket":
            self.held.pop(bucket.name, None)
            self.names.append(
                Op(kind="lacks", key=bucket.name, expected=int(bucket.owner), start=start,
                   end=trio.current_time(), outcome="ok")
            )  # fmt: skip

    @contextlib.contextmanager
    def watching(self, bucket):
        """Records in the history if the block fails because the bucket no longer exists."""
        start = trio.current_time()
        try:
            yield
        except NotFoundError as error:
            self.note_gone(bucket, start, error)
            raise

    # -- buckets

    async def find(self, store, name, who):
        """Looks up a bucket. Returns (answered, the bucket or None)."""
        found = []
        op = Op(kind="get", key=name)
        self.names.append(op)

        async def observe():
            try:
                found.append(await store.get_bucket(name))
                op.value = int(found[0].owner)
            except NotFoundError:
                op.value = None

        answered = await self.attempt(op, who, observe, "find")
        if answered and found:
            self.held[name] = found[0]
            return True, found[0]
        return answered, None

    async def create_bucket(self, store, name, who):
        """Creates a bucket, and stores its unique incarnation number as the name of its owner."""
        op = Op(kind="create", key=name, value=next(self.numbers))
        self.names.append(op)

        async def work():
            self.held[name] = await store.create_bucket(name, str(op.value), b"")

        return await self.attempt(op, who, work, "create bucket"), None

    async def list_buckets(self, store, who):
        """Lists the buckets, and records the result as a read of each name."""
        found = []

        async def observe():
            found.extend(await store.list_buckets())

        whole = Op(kind="get", key="all buckets")
        if await self.attempt(whole, who, observe):
            found = [bucket for bucket in found if bucket.name != STILL_BUCKET]
            incarnations = {bucket.name: int(bucket.owner) for bucket in found}
            if len(incarnations) != len(found) or incarnations.keys() - set(
                self.client_profile.names
            ):
                raise ViolationError(f"listed buckets that nobody made, or one twice: {found}")
            self.names += [
                attrs.evolve(whole, key=name, value=incarnations.get(name))
                for name in self.client_profile.names
            ]

    async def drop_bucket(self, store, bucket, who, *, clear):
        """Deletes a bucket, after its keys if `clear` is set. Returns (answered, None)."""
        if clear:
            for key in self.client_profile.keys:
                await self.on_key("delete", store, bucket, key, who)
        op = Op(kind="delete", key=bucket.name, expected=int(bucket.owner))
        self.names.append(op)
        is_gone = False

        async def work():
            nonlocal is_gone
            try:
                with self.watching(bucket):
                    await store.delete_bucket(bucket)
            except NotFoundError as error:
                is_gone = error.kind == "bucket"
                raise

        answered = await self.attempt(op, who, work, "drop bucket", op.expected)
        if op.outcome == "failed" and not is_gone:  # another deletion must explain that it is gone
            op.outcome = "unknown"  # another request may finish a partial deletion
        return answered, None

    # -- keys

    async def on_key(self, kind, store, bucket, key, who):
        """Runs and records one operation on a key. Returns (answered, value)."""
        if kind == "copy":
            return await self.copy(store, bucket, key, who)
        op = Op(kind="get" if kind == "head" else kind, key=(int(bucket.owner), key))
        if kind in {"put", "create", "replace"}:
            op.value = self.draw_value()
        if kind in {"replace", "remove"}:
            seen = [other.value for other in self.history if other.key == op.key and other.value]
            op.expected = self.rng.choice(seen) if seen else (0, 0)
        self.history.append(op)

        async def work():
            with self.watching(bucket):
                await self.carry_out(kind, store, bucket, op)

        return await self.attempt(op, who, work, kind), op.value

    async def carry_out(self, kind, store, bucket, op):
        """Sends the request for `op` to the store."""
        key = op.key[1]
        match kind:
            case "get" | "head":
                op.value = await self.read(store, bucket, key, head_only=kind == "head")
            case "delete":
                await store.delete(bucket, key)
            case "remove":
                expect = (ETagIn(etags=(tag_of(op.expected),)),)
                await store.delete(bucket, key, expect)
            case "put":
                await self.put(store, bucket, op)
            case "create":
                await self.put(store, bucket, op, (Absent(),))
            case "replace":
                await self.put(store, bucket, op, (ETagIn(etags=(tag_of(op.expected),)),))

    async def put(self, store, bucket, op, expect=(), source=None):
        request = put_request(op.value, self.rng, expect, source)
        version = await store.put(bucket, op.key[1], request)
        self.acknowledged(object_row(bucket.bucket_id, op.key[1]), version.version_ballot)

    async def copy(self, store, bucket, key, who, *, origin=None):
        """Copies `origin`, a pair of bucket and key, or by default a random key of any bucket."""
        op = Op(kind="put", key=(int(bucket.owner), key))
        self.history.append(op)
        where = self.rng.choice([bucket, *self.held.values()])

        async def work():
            try:
                found = await store.get(*(origin or (where, self.draw_key())))
            except NotFoundError as error:
                raise UnavailableError("there is nothing to copy") from error
            source = await object_source(found)
            try:
                op.value = value_of(found.version.etag)
                with self.watching(bucket):
                    await self.put(store, bucket, op, source=source)
            finally:
                await source.aclose()

        return await self.attempt(op, who, work, "copy"), op.value

    async def read(self, store, bucket, key, *, head_only=False):
        """Returns the value of a key or None, and verifies its bytes unless `head_only` is set."""
        try:
            found = await store.get(bucket, key, for_reading=not head_only)
        except NotFoundError as error:
            if error.kind == "bucket":
                raise
            return None
        value = value_of(found.version.etag)
        if found.version.size != value[1]:
            raise ViolationError(f"{key!r}: {found.version.size} bytes of {value}")
        if not head_only:
            whole = await self.read_bytes(found, 0, value[1])
            if whole != content(value):
                raise ViolationError(f"{key!r}: wrong bytes for {value}")
            if whole and self.rng.random() < 0.3:
                start = self.rng.randrange(len(whole))
                stop = self.rng.choice([start + 1, self.rng.randint(start + 1, len(whole))])
                with contextlib.suppress(UnavailableError):  # it was replaced meanwhile
                    if await self.read_bytes(found, start, stop) != whole[start:stop]:
                        raise ViolationError(f"{key!r}: wrong bytes in {start}..{stop}")
        return value

    @staticmethod
    async def read_bytes(found, start, stop):
        reader = await found.open(start, stop)
        data = []
        try:
            while (buffers := await reader.next()) is not None:
                data += [bytes(buffer) for buffer in buffers]
        finally:
            with trio.CancelScope(shield=True):
                await reader.aclose()
        return b"".join(data)

    # -- listings

    async def list_pages(self, store, bucket, who):
        """Lists one or more consecutive pages, and checks that the listing advances."""
        rng = self.rng
        prefix, delimiter = rng.choice(SPANS)
        start = rng.choice([b"", b"", b"", b"b/2", b"c"])
        limit = rng.choice([1, 2, 3, 1000])
        last = b""
        for _ in range(rng.choice([1, 2, 9])):
            answered, page = await self.list_page(
                store, bucket, who, prefix, delimiter, start, limit
            )
            if not answered:
                return
            if page.shown:
                if last and min(page.shown) <= last:
                    raise ViolationError(f"the listing was at {last!r} already: {page}")
                last = max(page.shown)
            if page.resume is None:
                return
            if page.resume <= start:
                raise ViolationError(f"the listing makes no progress: {page}")
            start = page.resume

    async def list_page(self, store, bucket, who, prefix, delimiter, start, limit):
        """Lists and records one page. Returns (answered, page)."""
        found = []

        async def work():
            with self.watching(bucket):
                found.append(
                    await store.list(
                        bucket, prefix=prefix, delimiter=delimiter, start=start, limit=limit
                    )
                )

        op = Op(kind="get", key=(int(bucket.owner), prefix, delimiter, start, limit))
        if not await self.attempt(op, who, work, "list"):
            return False, None
        entries = found[0].entries
        shown = {
            entry.key: PREFIX if entry.is_prefix else value_of(entry.versions[0].etag)
            for entry in entries
        }
        page = ListPage(
            bucket=int(bucket.owner), prefix=prefix, delimiter=delimiter, start=start, limit=limit,
            resume=found[0].resume, shown=shown, begun=op.start, ended=op.end,
        )  # fmt: skip
        if len(shown) != len(entries):
            raise ViolationError(f"a key is there twice: {entries}")
        self.pages.append(page)
        return True, page
