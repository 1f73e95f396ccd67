"""This version reads the journals and the imported volumes of earlier versions. See tests/upgrade/freeze.py."""

import json
from contextlib import closing

import pytest

from cluster.engine.index.sqlite import INDEX_FILE
from cluster.layout.levels import SUPPORTED_LEVEL
from tests.support.migrate.stores import connect
from tests.support.minio.importing import ImportingServer
from tests.support.minio.volumes import contents, drives_in
from tests.support.upgrade.frozen_stores import assert_unchanged, unpack_frozen
from tests.support.upgrade.release import LAST_RELEASE, RELEASE_2_0
from tests.support.upgrade.sample_store import CONTENTS
from tests.support.upgrade.sample_volume import FIRST_VOLUME_LEVEL

pytestmark = pytest.mark.e2e
STORES = [f"level-{level}" for level in range(FIRST_VOLUME_LEVEL, SUPPORTED_LEVEL + 1)]
STORES += [f"release-{commit}" for commit in (RELEASE_2_0, LAST_RELEASE)]


@pytest.mark.parametrize("store", STORES)
def test_a_frozen_volume_is_served_from_its_journal(tmp_path, store):
    unpack_frozen(f"{store}-volume", tmp_path)
    (index,) = tmp_path.rglob(INDEX_FILE)
    index.unlink()
    server = ImportingServer(drives_in(tmp_path))
    with server.serving(), closing(connect(server)) as s3:
        then, now = json.loads((tmp_path / CONTENTS).read_text()), contents(s3)
        assert_unchanged(then, now)
        assert now["plain"]["keys"].keys() == then["plain"]["keys"].keys()
