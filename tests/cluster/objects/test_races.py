"""Exactly one of several conflicting requests succeeds."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster.base.errors import (
    ClusterError,
    NotEmptyError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
    QuorumError,
)
from cluster.objects.buckets import catalog as buckets, deletion as bucket_deletion
from cluster.objects.model import BodySummary, Bucket, PartChoice
from cluster.register.mutations import Absent, ETagIn
from cluster.register.proposer import Committed
from cluster.register.records import Part, Upload
from tests.support.objects.local_store import noise, open_store, put_request, read_all


async def test_at_most_one_of_32_conditional_creates_succeeds(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        for size in (500, 20_000):
            key = b"%d" % size
            winners: list[int] = []
            others: list[type[ClusterError]] = []

            async def write(number: int, size: int = size, key: bytes = key) -> None:
                request = put_request(noise(size, number), expect=(Absent(),))
                try:
                    await store.put(bucket, key, request)
                except ClusterError as error:
                    others.append(type(error))  # noqa: B023 - the nursery ends within the loop
                else:
                    winners.append(number)  # noqa: B023

            async with trio.open_nursery() as nursery:
                for number in range(32):
                    nursery.start_soon(write, number)
            # On a busy machine, some of the 32 may get no definite result, including the winner.
            assert len(winners) <= 1
            assert set(others) <= {PreconditionError, OutcomeUnknownError}
            assert len(winners) + len(others) == 32
            possible = winners or range(32)
            data = await read_all(store, bucket, key)
            assert data in [noise(size, number) for number in possible]


async def test_requests_with_an_old_bucket_record_survive_a_refused_deletion(
    tmp_path: Path,
) -> None:
    """A refused deletion fences the bucket. Running requests look it up again, even mid-body."""
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        await store.put(bucket, b"key", put_request(b"kept"))
        upload = await store.create_upload(bucket, b"up", b"")
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)
        assert (await store.get_bucket("bucket")).epoch > bucket.epoch
        for size in (10, 1_000_000):
            await store.put(bucket, b"%d" % size, put_request(noise(size)))
            assert await read_all(store, bucket, b"%d" % size) == noise(size)
        part = await store.put_part(bucket, b"up", upload, 1, put_request(noise(70_000)))
        assert (await store.get_upload(bucket, b"up", upload)).upload_id == upload
        assert len((await store.list_parts(bucket, b"up", upload, after=0, limit=9))[0]) == 1
        assert len((await store.list_uploads(bucket, prefix=b"", start=b"", limit=9))[0]) == 1
        await store.complete_upload(
            bucket, b"up", upload, [PartChoice(number=1, etag=part.etag)],
            lambda _, __: BodySummary(etag="v", attributes=b""),
        )  # fmt: skip
        await store.abort_upload(bucket, b"x", await store.create_upload(bucket, b"x", b""))
        await store.delete(bucket, b"key")
        listing = await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=9)
        assert [entry.key for entry in listing.entries] == [b"10", b"1000000", b"up"]


async def test_a_recreated_bucket_is_distinct_from_the_one_that_was_looked_up(
    tmp_path: Path,
) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        old = await store.create_bucket("bucket", "me", b"")
        await store.delete_bucket(old)
        await store.create_bucket("bucket", "me", b"")
        with pytest.raises(NotFoundError):
            await store.put(old, b"key", put_request(b"lost"))
        with pytest.raises(NotFoundError):
            await store.get(old, b"key")


async def test_writers_of_one_key_get_their_own_version_and_the_last_stays(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        versions = {}

        async def write(number: int) -> None:
            version = await store.put(bucket, b"key", put_request(b"%d" % number))
            versions[version.version_ballot] = b"%d" % number

        async with trio.open_nursery() as nursery:
            for number in range(16):
                nursery.start_soon(write, number)
        assert len(versions) == 16
        assert await read_all(store, bucket, b"key") == versions[max(versions)]


async def test_only_one_conditional_deletion_of_a_key_succeeds(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        version = await store.put(bucket, b"key", put_request(b"data"))
        expect = (ETagIn(etags=(version.etag,)),)
        refusals = []

        async def delete() -> None:
            try:
                await store.delete(bucket, b"key", expect)
            except PreconditionError as error:
                refusals.append(error.absent)

        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(delete)
        assert refusals == [True] * 7
        with pytest.raises(NotFoundError):
            await store.get(bucket, b"key")


def _judge(_: Upload, parts: Sequence[Part]) -> BodySummary:
    return BodySummary(etag=f"multi-{len(parts)}", attributes=b"")


async def test_an_upload_is_either_completed_or_aborted(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        for number in range(12):
            key = b"%d" % number
            upload = await store.create_upload(bucket, key, b"")
            data = noise(70_000, number)
            part = await store.put_part(bucket, key, upload, 1, put_request(data))
            choices = [PartChoice(number=1, etag=part.etag)]
            done: list[str] = []

            async def complete() -> None:
                try:
                    version = await store.complete_upload(bucket, key, upload, choices, _judge)  # noqa: B023
                    assert version.size == 70_000
                    done.append("complete")  # noqa: B023
                except NotFoundError:
                    pass

            async def abort() -> None:
                try:
                    await store.abort_upload(bucket, key, upload)  # noqa: B023
                    done.append("abort")  # noqa: B023
                except NotFoundError:
                    pass

            async with trio.open_nursery() as nursery:
                for job in [complete, abort, complete] if number % 2 else [abort, complete, abort]:
                    nursery.start_soon(job)
            assert len(set(done)) == 1
            if "complete" in done:
                assert await read_all(store, bucket, key) == data
            else:
                with pytest.raises(NotFoundError):
                    await store.get(bucket, key)


async def test_a_repeated_complete_after_an_overwrite_returns_the_original_result(
    tmp_path: Path,
) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        upload = await store.create_upload(bucket, b"key", b"")
        part = await store.put_part(bucket, b"key", upload, 1, put_request(b"data"))
        choices = [PartChoice(number=1, etag=part.etag)]
        first = await store.complete_upload(bucket, b"key", upload, choices, _judge)
        await store.put(bucket, b"key", put_request(b"newer"))
        again = await store.complete_upload(bucket, b"key", upload, choices, _judge)
        assert (again.etag, again.version_ballot) == (first.etag, first.version_ballot)
        assert await read_all(store, bucket, b"key") == b"newer"


async def test_an_acknowledged_object_is_never_in_a_deleted_bucket(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        for number in range(15):
            bucket = await store.create_bucket(f"bucket-{number}", "me", b"")
            outcome: list[str] = []

            async def put(size: int, wait: float) -> None:
                await trio.sleep(wait)
                try:
                    await store.put(bucket, b"key", put_request(noise(size)))  # noqa: B023
                    outcome.append("put")  # noqa: B023
                except ClusterError:
                    pass

            async def delete(wait: float) -> None:
                await trio.sleep(wait)
                try:
                    await store.delete_bucket(bucket)  # noqa: B023
                    outcome.append("deleted")  # noqa: B023
                except NotEmptyError:
                    pass
                except NotFoundError:
                    pass

            async with trio.open_nursery() as nursery:
                nursery.start_soon(put, 10 if number % 2 else 9000, number % 5 / 1000)
                nursery.start_soon(delete, number % 3 / 1000)
                nursery.start_soon(delete, number % 4 / 1000)
            assert "put" not in outcome or "deleted" not in outcome
            if "put" in outcome:
                again = await store.get_bucket(bucket.name)
                assert (await store.get(again, b"key")).version.size
            elif "deleted" in outcome:
                with pytest.raises(NotFoundError):
                    await store.get_bucket(bucket.name)


async def test_a_part_that_commits_before_a_fence_is_acknowledged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The final check of the upload hits the fence of a refused deletion, and must not fail."""
    async with open_store(tmp_path) as local:
        store, commit = local.store, local.registers.commit
        bucket = await store.create_bucket("bucket", "me", b"")
        await store.put(bucket, b"key", put_request(b"kept"))
        upload = await store.create_upload(bucket, b"up", b"")

        async def commit_before_a_fence(*args: Any, **kwargs: Any) -> Committed:
            done = await commit(*args, **kwargs)
            monkeypatch.undo()
            with pytest.raises(NotEmptyError):
                await store.delete_bucket(bucket)
            return done

        monkeypatch.setattr(local.registers, "commit", commit_before_a_fence)
        part = await store.put_part(bucket, b"up", upload, 1, put_request(noise(70_000)))
        listed, _ = await store.list_parts(bucket, b"up", upload, after=0, limit=9)
        assert [info.part for info in listed] == [part]


async def test_a_bucket_stays_usable_during_repeated_refused_deletions(tmp_path: Path) -> None:
    """Another deletion is refused between the second lookup of the bucket and its use."""
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        await store.put(bucket, b"key", put_request(b"kept"))
        refused = 0

        class Contested(buckets.Buckets):
            async def renew(self, bucket: Bucket) -> Bucket:
                nonlocal refused
                found = await super().renew(bucket)
                if refused < 3:
                    refused += 1
                    with pytest.raises(NotEmptyError):
                        await store.delete_bucket(found)
                return found

        async def read(current: Bucket) -> int:
            reading = await local.registers.read(store.context.key_ref(current, b"key"))
            assert reading.state.live is not None
            return reading.state.live.size

        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)
        contested = Contested(local.registers, local.runtime, store.context.layout)
        assert await contested.retry_after_fence(bucket, read) == len(b"kept")
        assert refused == 3


async def test_finishing_a_deletion_that_others_finished_and_restarted_finds_the_bucket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_store(tmp_path) as local:
        store, fence_cover = local.store, bucket_deletion.fence_cover
        elsewhere = buckets.Buckets(
            local.registers, local.runtime, store.context.layout
        )  # another node's
        bucket = await store.create_bucket("bucket", "me", b"")
        await store.put(bucket, b"key", put_request(b"kept"))

        async def out_of_reach(*args: Any) -> Any:
            raise QuorumError(4, 0)

        async def overtaken(*args: Any) -> Any:
            monkeypatch.undo()
            fenced = await fence_cover(*args)
            for _ in range(2):
                with pytest.raises(NotEmptyError):
                    await elsewhere.delete(bucket)
            return fenced

        monkeypatch.setattr(bucket_deletion, "fence_cover", out_of_reach)
        with pytest.raises(QuorumError):
            await store.delete_bucket(bucket)
        monkeypatch.setattr(bucket_deletion, "fence_cover", overtaken)
        assert (await store.get_bucket("bucket")).bucket_id == bucket.bucket_id


async def test_a_bucket_deletion_succeeds_even_if_a_reader_finishes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_store(tmp_path) as local:
        store, fence_cover = local.store, bucket_deletion.fence_cover
        elsewhere = buckets.Buckets(
            local.registers, local.runtime, store.context.layout
        )  # another node's
        for moment in range(2):  # before the emptiness check, and before the final fence
            bucket = await store.create_bucket(f"bucket-{moment}", "me", b"")
            calls = 0

            async def overtaken(*args: Any, moment: int = moment) -> Any:
                nonlocal calls
                calls += 1
                if calls == moment + 1:
                    monkeypatch.setattr(bucket_deletion, "fence_cover", fence_cover)
                    assert not await elsewhere.list()
                return await fence_cover(*args)

            monkeypatch.setattr(bucket_deletion, "fence_cover", overtaken)
            await store.delete_bucket(bucket)
            assert calls == moment + 1
            with pytest.raises(NotFoundError):
                await store.delete_bucket(bucket)


async def test_one_of_many_concurrent_deletions_of_a_bucket_succeeds(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        store = local.store
        elsewhere = buckets.Buckets(local.registers, local.runtime, store.context.layout)
        for number in range(8):
            bucket = await store.create_bucket(f"bucket-{number}", "me", b"")
            reported: list[bool] = []

            async def delete(node: Any, bucket: Bucket = bucket) -> None:
                try:
                    await node(bucket)
                    reported.append(True)  # noqa: B023 - the nursery ends within the loop
                except NotFoundError:
                    reported.append(False)  # noqa: B023

            async with trio.open_nursery() as nursery:
                for node in (store.delete_bucket, elsewhere.delete, store.delete_bucket):
                    nursery.start_soon(delete, node)
            assert sorted(reported) == [False, False, True]


async def test_a_deletion_that_a_reader_refuses_is_reported_as_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A reader finds the bucket not empty, and another client then empties and deletes it.

    The first deletion must still be reported as refused.
    """
    async with open_store(tmp_path) as local:
        store, fence_cover = local.store, bucket_deletion.fence_cover
        elsewhere = buckets.Buckets(local.registers, local.runtime, store.context.layout)
        bucket = await store.create_bucket("bucket", "me", b"")
        await store.put(bucket, b"key", put_request(b"data"))

        async def overtaken(*args: Any) -> Any:
            monkeypatch.undo()
            found = await elsewhere.get("bucket")
            await store.delete(found, b"key")
            await elsewhere.delete(found)
            return await fence_cover(*args)

        monkeypatch.setattr(bucket_deletion, "fence_cover", overtaken)
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)


async def test_many_readers_of_a_bucket_under_deletion_finish_it_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_store(tmp_path) as local:
        store, fence_cover = local.store, bucket_deletion.fence_cover
        bucket = await store.create_bucket("bucket", "me", b"")

        async def out_of_reach(*args: Any) -> Any:
            raise QuorumError(4, 0)

        monkeypatch.setattr(bucket_deletion, "fence_cover", out_of_reach)
        with pytest.raises(QuorumError):
            await store.delete_bucket(bucket)
        fences, met, impatient = 0, trio.Event(), trio.CancelScope()

        async def counted(*args: Any) -> Any:
            nonlocal fences
            fences += 1
            if not met.is_set():
                met.set()
                await trio.sleep_forever()
            return await fence_cover(*args)

        monkeypatch.setattr(bucket_deletion, "fence_cover", counted)

        async def read() -> None:
            with pytest.raises(NotFoundError):
                await store.get_bucket("bucket")

        async def leave_early() -> None:
            with impatient:
                await store.get_bucket("bucket")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(leave_early)
            await met.wait()
            for _ in range(100):
                nursery.start_soon(read)
            await trio.testing.wait_all_tasks_blocked(0.05)
            impatient.cancel()
        assert fences == 3  # at the start, before the emptiness check, and after the deletion
