"""`storectl migrate` into the node that has imported its source. tests/interop/test_switching_in_place.py has more."""

import json
import uuid

import pytest

from tests.support.migrate.stores import migrate
from tests.support.minio.importing import advised_variable, server_on
from tests.support.minio.volumes import as_source

pytestmark = pytest.mark.e2e


def test_a_minio_that_has_formatted_the_moved_volume_undoes_nothing(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving("MinioImported"):
        server.remove_minio("--yes").check_returncode()
        server.ask("DELETE", "/plain/SHA1")
        server.storectl("user", "remove", "bob").check_returncode()
    server_on("single", tmp_path)
    format_file = tmp_path / "data/.minio.sys/format.json"
    reformatted = json.loads(format_file.read_text()) | {"id": str(uuid.uuid4())}
    format_file.write_text(json.dumps(reformatted))
    with server.serving(**advised_variable(server.refusal())):
        migrate(as_source(server.drives), server, "--state", server.drives[0])
        assert server.ask("GET", "/plain/SHA1")[0] == 404
        assert server.ask("GET", "/plain/empty", key="bob")[0] == 403
