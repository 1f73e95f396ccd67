"""Clients notice nothing of an import in place, although the node is killed, or is restored from a live copy.

tests/disks/test_import_power_cuts.py cuts the power instead.
"""

import subprocess

import attrs
import pytest

from tests.support.e2e.client import client_of
from tests.support.minio.switching import PATIENCE_SECONDS, Switch
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop


def test_random_clients_work_through_kills_in_both_phases(tmp_path):
    switch = Switch(tmp_path / "data", seed=1)

    def kill(process):
        switch.has_crashed.set()
        process.kill()
        process.wait()

    switch.run(kill)


def test_a_copy_of_the_files_in_mid_import_restores(tmp_path):
    switch = Switch(tmp_path / "data", seed=2)
    server, copy = switch.server, tmp_path / "restored" / "data"
    copy.mkdir(parents=True)
    with server.started():
        with switch.working() as wait:
            steps = switch.clients[0].steps + 20
            wait(lambda: server.imported_keys("imported") and switch.clients[0].steps > steps)
        before = [(dict(client.keys), len(client.writes)) for client in switch.clients]
        with switch.working():
            for entry in sorted(server.drives[0].iterdir()):
                # Files vanish while they are copied, so the exit status says nothing.
                subprocess.run(["cp", "-a", entry, copy], check=False)
                if entry.name == ".storectl":
                    assert "MinioImported" not in server.log.read_text()

    restored = attrs.evolve(server, drives=[copy])
    with restored.serving():
        for client, (keys, write_count) in zip(switch.clients, before, strict=True):
            with client_of(restored) as client.connection:
                _choose_restored_states(client, keys, client.writes[write_count:])
        block_until(lambda: "MinioImported" in restored.log.read_text(), PATIENCE_SECONDS)
        switch.check_everything(restored)


def _choose_restored_states(client, before, writes):
    """Gives each key that was written during the copy the state that it has now, which it must have had then."""
    for key in dict(writes):
        states = [before.get(key, ()), *(history for name, history in writes if name == key)]
        client.settle(key, states)
