"""The drive faults and the final checks that the simulated worlds share."""

import contextlib
from functools import partial

import trio

from cluster.base.errors import ClusterError, NotFoundError
from cluster.drives.drive import ANSWERING, DriveError, DriveState
from cluster.engine.index.rows import HeadRow
from cluster.register.keys import AFTER_SYSTEM, is_part, owner_row
from cluster.register.messages import CHOSEN
from cluster.register.records import decode_state
from tests.support.sim.bucket_checker import check_buckets, check_refusals, deletion_barriers
from tests.support.sim.checkers import ViolationError, by_key, check_linearizable, check_page
from tests.support.sim.partition_oracle import locate
from tests.support.sim.workload import LIVE_SECONDS, Workload


class World:
    """The base of worlds. A subclass sets `rng`, `trace`, `drives`, `calendar` and `clients`."""

    make_clients = Workload
    checks_space = False  # whether the final checks include `check_space`
    space_seconds = 200  # its time limit; with some seeds, healing handles one row in two seconds

    async def check_periodically(self):
        """Runs the oracle's checks at random intervals, until cancelled."""
        while True:
            await trio.sleep(self.rng.uniform(0.5, 3))
            self.oracle.check_invariants()

    def end_faults(self):
        """Ends all transient faults. Permanent damage remains."""
        for drive in self.drives:
            drive.faults.hung = drive.faults.full = False
            drive.faults.commit_seconds = 0.002
        for drive_proxy in self.drive_proxies:
            drive_proxy.rate = 0.0

    async def collect(self):
        """Runs the drives' garbage collection periodically, until cancelled."""
        while True:
            await trio.sleep(self.rng.uniform(0.5, 1.5))
            for drive in self.drives:
                with contextlib.suppress(DriveError):
                    await drive.collect()
            # Drop caches far more often than a real node does, and in the middle of requests.
            self.drives[int(trio.current_time() * 1000) % len(self.drives)].drop_caches()

    async def pass_days(self):
        """Advances the wall clocks by up to days, while uploads are open and requests run."""
        for _ in range(self.clients.client_profile.clock_advances):
            await trio.sleep(self.rng.uniform(0.1, 4))
            hours = self.rng.choice([0.1, 5, 30, 100])
            self.trace.log("leap", hours)
            self.calendar.advance_wall_clock(hours)

    def inject_fault(self, drive, fault):
        """Injects a fault into one drive."""
        match fault:
            case "crash":
                drive.crash()
            case "hung":
                drive.faults.hung = True
            case "fsync":
                drive.faults.fsync_fails = True
            case "eio":
                drive.faults.eio_rate = self.rng.choice([0.01, 0.1])
            case "full":
                drive.faults.full = True
            case "rot" | "misdirect":
                drive.damaged = getattr(drive.disk, fault)(self.rng)
                self.oracle.damaged(drive)
            case "row":
                drive.damaged = drive.disk.corrupt_row(self.rng)
                drive.crash()  # otherwise the cached row would hide the corruption

    def newest(self):
        """Returns the newest state of every row on any drive, except parts of closed uploads."""
        best: dict[bytes, HeadRow] = {}
        for drive in self.drives:
            index = drive.disk.index
            for row, head in index.rows.items():
                known = best.get(row)
                if row not in index.corrupt and (
                    known is None
                    or (head.ballot, head.flags & CHOSEN) > (known.ballot, known.flags & CHOSEN)
                ):
                    best[row] = head

        def is_open(row):
            owner = best.get(owner_row(row))
            uploads = decode_state(owner.state).uploads if owner is not None else ()
            return any(row[17:33] == upload.upload_id for upload in uploads)

        return {row: head for row, head in best.items() if not is_part(row) or is_open(row)}

    def drives_for(self, row, part):
        """Returns the drives that should have the shards of a body, by position."""
        return self.oracle.drives_at(locate(self.oracle.layout(), row).positions)

    def has_queued_repairs(self, drive):
        """Returns whether the drive lacks a shard that it should hold."""
        return any(
            member is drive and not drive.disk.holds(part.data_id, position)
            for head in self.newest().values()
            for version in decode_state(head.state).held
            for part in version.parts
            for position, member in enumerate(self.drives_for(head.row, part))
        )

    # -- final checks

    async def check(self, store):
        """Checks liveness, the clients' history, and the data on the drives."""
        await self.check_liveness(store)
        self.check_history()
        self.check_storage()
        if self.checks_space:
            await self.check_space()

    async def check_space(self):
        """Checks that no garbage outlives the grace periods, and that the replicas converge."""
        self.calendar.advance_wall_clock(100)
        left = []
        for _ in range(self.space_seconds // 2):
            await trio.sleep(2)
            for drive in self.drives:
                with contextlib.suppress(DriveError):
                    await drive.collect()
            left = (
                self.oracle.unreferenced()
                + self.oracle.find_stray_parts()
                + self.oracle.differences()
            )
            if not left:
                return
            self.calendar.advance_wall_clock(0.1)
        raise ViolationError(f"garbage remains, or drives differ: {left}")

    async def check_liveness(self, store):
        """Checks that each kind of operation completes after the faults have ended."""
        clients = self.clients
        clients.client_profile.timeouts = (2 * LIVE_SECONDS,)
        for name in clients.client_profile.names:
            bucket = await self.retry_until_answered(partial(clients.find, store, name, "final"))
            if bucket is None:
                await self.retry_until_answered(
                    partial(clients.create_bucket, store, name, "final")
                )
                continue
            for key in clients.client_profile.keys:
                await self.retry_until_answered(
                    partial(clients.on_key, "get", store, bucket, key, "final")
                )
            key = clients.draw_key()
            for kind in ("put", "get", "delete", "get", "create", "head", "remove"):
                await self.retry_until_answered(
                    partial(clients.on_key, kind, store, bucket, key, "final")
                )
            for delimiter in (b"", b"/"):
                await self.retry_until_answered(
                    partial(clients.list_page, store, bucket, "final", b"", delimiter, b"", 1000)
                )
            await self.retry_until_answered(partial(clients.list_uploads, store, bucket, "final"))
            await self.retry_until_answered(
                partial(clients.on_key, "put", store, bucket, key, "final")
            )
            await self.retry_until_answered(
                partial(clients.copy, store, bucket, key, "final", origin=(bucket, key))
            )
            await self.retry_until_answered(
                partial(clients.open_upload, store, bucket, key, "final")
            )
            for upload in clients.of(bucket):
                if self.rng.random() < 0.5:
                    await self.retry_until_answered(
                        partial(clients.complete, store, upload, "final")
                    )
            if self.rng.random() < 0.3:
                await self.retry_until_answered(partial(self.drop, store, name))
            await self.retry_until_answered(partial(clients.find, store, name, "final"))

    async def drop(self, store, name):
        """Empties and deletes a bucket, unless an earlier attempt has already deleted it."""
        answered, bucket = await self.clients.find(store, name, "final")
        if bucket is None:
            return answered, None
        return await self.clients.drop_bucket(store, bucket, "final", clear=True)

    async def retry_until_answered(self, call):
        """Retries `call`, which returns (answered, result), for up to LIVE_SECONDS."""
        with trio.move_on_after(LIVE_SECONDS):
            while True:
                answered, found = await call()
                if answered:
                    return found
                await trio.sleep(0.05)
        raise ViolationError(f"the store did not recover in {LIVE_SECONDS} s: {call}")

    def check_history(self):
        """Checks the histories of buckets, keys, parts and listings."""
        clients = self.clients
        keys = by_key(clients.history)
        check_buckets(clients.names)
        check_refusals(clients.names, keys)
        seen = []
        for page in clients.pages:
            inside = {key[1]: ops for key, ops in keys.items() if key[0] == page.bucket}
            seen += check_page(page, inside)
        check_linearizable([*clients.history, *seen, *deletion_barriers(clients.names, list(keys))])
        check_linearizable(clients.part_history)
        clients.check_uploads()

    def check_storage(self):
        """Runs the oracle, and checks that each chosen version has enough intact shards."""
        self.oracle.check_invariants()
        rows = self.newest().keys()
        spare = 0 if any(is_damaged(drive) for drive in self.drives) else 1
        for drives in self.oracle.sets():
            for row, (head, index) in self.oracle.newest(drives).items():
                if row in rows and head.flags & CHOSEN and not self._is_left_behind(row):
                    for part in self.oracle.parts_of(head, index):
                        self._check_shards(row, part, part.k + spare)

    def _is_left_behind(self, row):
        """Returns whether only drives outside its partition have a row. They never serve it (I31)."""
        if row < AFTER_SYSTEM:
            return False
        holders = self.oracle.drives_at(locate(self.oracle.layout(), row).positions)
        return not any(row in drive.disk.index.rows for drive in holders)

    def _check_shards(self, row, part, needed):
        held = self.oracle.count_intact_shards(part)
        if held < needed:
            raise ViolationError(f"{row!r}: {held} shards of {part.k}+{part.m} are left")


def is_damaged(drive):
    """Returns whether the drive has permanent damage."""
    return (
        drive.state not in ANSWERING
        or drive.faults.fsync_fails
        or drive.faults.eio_rate > 0
        or getattr(drive, "damaged", False)
    )


def is_faulty(drive):
    """Returns whether the drive is inactive, hung or permanently damaged."""
    return drive.state is not DriveState.ACTIVE or drive.faults.hung or is_damaged(drive)


async def with_retries(call):
    """Retries `call` after transient errors. Raises ViolationError after 200 attempts."""
    for _ in range(200):
        try:
            return await call()
        except NotFoundError:
            raise
        except ClusterError:
            await trio.sleep(0.05)
    raise ViolationError("the store did not recover")
