"""A running store loses no data when processes are killed, or when drives vanish or are emptied, damaged or full."""

import contextlib
import http.client
import json
import random
import signal
import subprocess
import threading
import time
from typing import Self

import pytest

from cli.client import send_request
from cluster.admin.api.status import GetClusterStatus
from tests.support.e2e.client import Client
from tests.support.e2e.filling import body_of, fill_small_drives
from tests.support.e2e.node import NodeProcess, lose_directory, running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
SIZES = (10, 4096, 5000, 70_000, 300_000, 2_000_000)


class Load:
    """Writer threads, which record the acknowledged and the unanswered writes."""

    def __init__(self, node: NodeProcess, bucket: str = "chaos", pause: float = 0) -> None:
        self.node, self.bucket = node, bucket
        self._pause = pause  # of each writer before each write
        self.acknowledged: dict[str, int] = {}
        self.uncertain: dict[str, set[int]] = {}
        self.statuses: list[int] = []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(n,)) for n in range(4)]

    def _client(self) -> Client:
        return Client(self.node.endpoint, self.node.access_key, self.node.secret_key)

    def _work(self, number: int) -> None:
        rng = random.Random(number)
        client = self._client()
        for turn in range(100_000):
            if self._stop.wait(self._pause):
                break
            key, size = f"w{number}/{rng.randrange(40)}", rng.choice(SIZES) + turn % 7
            try:
                status, _, _ = client.ask("PUT", f"/{self.bucket}/{key}", body_of(key, size))
            except OSError, http.client.HTTPException:
                status = 0
                time.sleep(0.05)
            self.statuses.append(status)
            if status == 200:
                self.acknowledged[key] = size
                self.uncertain.pop(key, None)
            else:
                self.uncertain.setdefault(key, set()).add(size)
        client.close()

    def __enter__(self) -> Self:
        client = self._client()
        assert client.ask("PUT", f"/{self.bucket}")[0] == 200
        client.close()
        for thread in self._threads:
            thread.start()
        block_until(lambda: self.acknowledged)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def wait_for_writes(self, count: int) -> None:
        """Waits until this many more writes have ended, successfully or not."""
        wanted = len(self.statuses) + count
        block_until(lambda: len(self.statuses) >= wanted)

    def wait_for_shards(self) -> None:
        self.node.wait_for_shards(*(f"/{self.bucket}/{key}" for key in self.acknowledged))

    def verify(self) -> None:
        """Checks that every acknowledged object is intact, unless a later, unanswered write has replaced it."""
        client = self._client()
        assert self.acknowledged, "the load never got anything acknowledged"
        for key, size in self.acknowledged.items():
            status, _, body = client.ask("GET", f"/{self.bucket}/{key}")
            assert status == 200, (key, status, body[:300])
            sizes = {size} | self.uncertain.get(key, set())
            assert len(body) in sizes, (key, len(body), sizes)
            assert body == body_of(key, len(body)), f"{key}: wrong bytes"
        client.close()


def test_every_acknowledged_object_survives_kills_under_load(tmp_path):
    rng = random.Random(1)
    with running_node(tmp_path) as node:
        for round_number in range(4):
            with Load(node, bucket=f"round-{round_number}") as load:
                load.wait_for_writes(rng.randrange(10, 40))
                node.kill()
            node.start()
            load.verify()


def test_two_drives_vanish_under_load_and_nothing_is_lost(tmp_path):
    with running_node(tmp_path) as node:
        with Load(node) as load:
            load.wait_for_writes(8)
            for number in (2, 5):
                lose_directory(node.drive(number))
            load.wait_for_writes(16)
        load.verify()
        client = load._client()
        for n, size in enumerate(SIZES):
            assert client.ask("PUT", f"/chaos/after-{n}", body_of("after", size))[0] == 200
            assert client.ask("GET", f"/chaos/after-{n}")[2] == body_of("after", size)
        client.close()


@pytest.mark.long
def test_a_restart_with_missing_drives_serves_and_says_what_to_do(tmp_path):
    with running_node(tmp_path) as node:
        with Load(node) as load:
            load.wait_for_writes(8)
        load.wait_for_shards()
        assert node.stop() == 0
        node.drive(3).rename(tmp_path / "away")
        lose_directory(node.drive(4))
        node.drive(4).mkdir()
        node.start()
        load.verify()
        assert not node.drive(3).exists(), (
            "a directory that is missing at a restart is never created"
        )
        assert not any(node.drive(4).iterdir()), "an empty directory is never formatted again"
        status = json.loads(node.storectl("cluster", "status", "--json").stdout)
        assert (
            sorted(drive["state"] for drive in status["drives"]) == ["active"] * 4 + ["missing"] * 2
        )
        assert any("mount the drive" in warning for warning in status["warnings"])
        assert status["missing_shards"] is None
        assert status["tolerates"]["drives"] == 0
        assert node.stop() == 0
        (tmp_path / "away").rename(node.drive(3))
        # Directories are recognised by their content. Without these two, too few would be left.
        node.drive(1).rename(tmp_path / "swapped")
        node.drive(2).rename(node.drive(1))
        (tmp_path / "swapped").rename(node.drive(2))
        node.start()
        load.verify()


def states(node):
    return sorted(drive.state for drive in send_request(node.state, GetClusterStatus()).drives)


@pytest.mark.long
def test_a_drive_that_returns_is_used_again(tmp_path):
    with running_node(tmp_path) as node:
        with Load(node, pause=0.4) as load:
            load.wait_for_writes(8)
            node.drive(3).rename(tmp_path / "away")
            block_until(lambda: states(node) == ["active"] * 5 + ["missing"])
            load.wait_for_writes(8)
            (tmp_path / "away").rename(node.drive(3))
            block_until(lambda: states(node) == ["active"] * 6)
            load.wait_for_writes(8)
        load.verify()
        # Objects that were written meanwhile have one spare shard. The drive votes again, so a quorum remains without
        # two others.
        lose_directory(node.drive(5))
        load.verify()
        lose_directory(node.drive(6))
        client = load._client()
        block_until(lambda: client.ask("PUT", "/chaos/again", b"again")[0] == 200)
        client.close()


@pytest.mark.long
def test_a_start_with_too_few_drives_answers_503_and_recovers(tmp_path):
    with running_node(tmp_path) as node:
        with Load(node) as load:
            load.wait_for_writes(8)
        assert node.stop() == 0
        for number in (1, 2, 3, 4):
            node.drive(number).rename(tmp_path / f"away{number}")
        node.start()
        client = Client(node.endpoint, node.access_key, node.secret_key)
        status, headers, body = client.ask("GET", "/chaos")
        assert (status, headers["retry-after"]) == (503, "5"), body
        assert b"<Code>ServiceUnavailable</Code>" in body
        assert client.ask("GET", "/-/live")[0] == 200
        status, _, why = client.ask("GET", "/-/ready")
        assert status == 503
        assert b"waiting for drives" in why
        assert states(node) == ["active"] * 2 + ["missing"] * 4
        shown = node.storectl("cluster", "status").stdout
        assert "reads: NO" in shown
        assert "writes: NO" in shown
        client.close()
        for number in (1, 2, 3, 4):
            (tmp_path / f"away{number}").rename(node.drive(number))
        client = Client(node.endpoint, node.access_key, node.secret_key)
        block_until(lambda: client.ask("GET", "/chaos")[0] == 200)
        load.verify()
        client.close()


@pytest.mark.long
@pytest.mark.mounts
def test_two_read_only_drives_do_not_affect_clients_and_recover(tmp_path):
    """The drives change before a start, because a file system with files open for writing cannot become read-only."""

    def remount(number, how):
        subprocess.run(["mount", "-o", f"remount,bind,{how}", node.drive(number)], check=True)

    with running_node(tmp_path) as node, contextlib.ExitStack() as stack:
        with Load(node) as load:
            load.wait_for_writes(8)
        load.wait_for_shards()
        assert node.stop() == 0
        for number in (2, 5):
            subprocess.run(["mount", "--bind", node.drive(number), node.drive(number)], check=True)
            stack.callback(subprocess.run, ["umount", "-l", node.drive(number)], check=True)
            remount(number, "ro")
        node.start()
        load.verify()
        assert states(node) == ["active"] * 4 + ["wrong"] * 2
        assert "read-only" in node.storectl("cluster", "status").stdout.lower()
        with Load(node, bucket="more", pause=0.4) as more:
            more.wait_for_writes(8)
            for number in (2, 5):
                remount(number, "rw")
            block_until(lambda: states(node) == ["active"] * 6)
        more.verify()
        node.kill()


def test_damage_to_shards_and_index_never_gives_wrong_bytes(tmp_path):
    rng = random.Random(3)
    with running_node(tmp_path, arguments=("--config", str(_no_cache(tmp_path)))) as node:
        with Load(node) as load:
            load.wait_for_writes(30)
        load.wait_for_shards()
        assert node.storectl("heal", "pause").returncode == 0  # keeps the missing shards visible
        assert node.stop() == 0
        for number in (1, 6):
            for path in sorted((node.drive(number) / "shards").rglob("*.*")):
                _flip(path, rng)
        node.start()
        load.verify()
        # The last writes before the stop may have left hints, and the counts are unknown until those are delivered.
        block_until(lambda: node.status()["missing_shards"])
        assert node.status()["tolerates"]["drives"] < 2
        assert node.storectl("heal", "resume").returncode == 0
        assert node.stop() == 0
        for _ in range(50):
            _flip(node.drive(6) / "meta.db", rng)
        (node.drive(1) / "format.json").write_bytes(b"{}")
        node.start()
        load.verify()


def _no_cache(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text("[memory]\nrow_cache_mib = 0\n")
    return config


def _flip(path, rng):
    with path.open("r+b") as file:
        at = rng.randrange(path.stat().st_size)
        file.seek(at)
        byte = file.read(1)[0]
        file.seek(at)
        file.write(bytes([byte ^ 1 << rng.randrange(8)]))


@pytest.mark.long
@pytest.mark.mounts
def test_full_drives_refuse_cleanly_and_deletes_free_space(tmp_path):
    node = NodeProcess(tmp_path, 6, "AKFULL", "a-secret-for-the-full-drives", settings={})
    with contextlib.ExitStack() as stack:
        for number in range(1, 7):
            node.drive(number).mkdir()
            subprocess.run(
                ["mount", "-t", "tmpfs", "-o", "size=24m", "tmpfs", node.drive(number)], check=True
            )
            stack.callback(subprocess.run, ["umount", "-l", node.drive(number)], check=True)
        node.arguments = ("--config", str(tmp_path / "node.toml"))
        (tmp_path / "node.toml").write_text("[drive]\nread_grace_seconds = 0.0\n")
        node.start()
        stack.callback(lambda: node.process and node.kill())
        client = Client(node.endpoint, node.access_key, node.secret_key)
        stack.callback(client.close)
        assert client.ask("PUT", "/full")[0] == 200
        stored = fill_small_drives(node, client, 1_000_000)
        # Background jobs may return space after the last refusal. What the status then promises must really fit.
        while node.status()["sets"][0]["largest_object_bytes"] >= 1_000_000:
            before, stored = stored, fill_small_drives(node, client, 1_000_000, len(stored))
            assert len(stored) > len(before), "the status promises space that is not there"
        assert 10 < len(stored) < 200
        assert "writes: yes" not in node.storectl("cluster", "status").stdout
        for n in stored:
            assert client.ask("GET", f"/full/{n}")[2] == body_of(str(n), 1_000_000)
        for n in stored:
            assert client.ask("DELETE", f"/full/{n}")[0] == 204
        block_until(
            lambda: client.ask("PUT", "/full/again", body_of("again", 1_000_000))[0] == 200,
            describe=lambda: "deleting made no room",
        )


@pytest.mark.long
def test_a_graceful_stop_finishes_requests_in_flight(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        assert client.ask("PUT", "/stop")[0] == 200
        body = body_of("large", 20_000_000)
        # The kernel buffers less than that: the node is reading.
        uploading = client.begin("PUT", "/stop/large", body, 16_000_000)
        node.process.send_signal(signal.SIGTERM)
        uploading.send(body[16_000_000:])
        assert uploading.getresponse().status == 200
        uploading.close()
        assert node.process.wait(timeout=120) == 0
        node.process = None
        node.start()
        client = Client(node.endpoint, node.access_key, node.secret_key)
        assert client.ask("GET", "/stop/large")[2] == body_of("large", 20_000_000)
        client.close()
