"""`storectl migrate` into the node that has imported its source. tests/interop/test_switching_in_place.py has more."""

import json
import re
import uuid
from pathlib import Path

import pytest

from cli.migrate.catch_up import ADDED_FILE
from tests.support.migrate.stores import migrate
from tests.support.minio.importing import advised_variable, server_on, server_on_plain_files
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


def test_what_an_interrupted_run_may_have_added_is_added_again_only_on_request(tmp_path):
    server = server_on_plain_files(tmp_path)
    source = as_source(server.drives)
    home = tmp_path / "data/.storectl"
    contents = {"/files/empty": b"", "/files/new": bytes(300_000), "/later/key": b"new"}
    with server.serving("MinioImported"):
        (tmp_path / "data/later").mkdir()
        for path, content in contents.items():
            (tmp_path / f"data{path}").write_bytes(content)
        assert migrate(source, server)["counts"]["copied_versions"] == len(contents)
        (home / ADDED_FILE).write_bytes(b"")  # the run has ended before it could note the responses
        for path in *contents, "/later":
            assert server.ask("DELETE", path)[0] == 204
        report = migrate(source, server, status=1)
        assert report["counts"]["copied_versions"] == 0
        assert server.ask("GET", "/later")[0] == 404
        (advice,) = (group["reason"] for group in report["findings"] if group["is_loss"])
        Path(re.search(r"remove (\S+),", advice)[1]).unlink()
        migrate(source, server)
        for path, content in contents.items():
            assert server.ask("GET", path) == (200, content)


def test_the_loss_of_the_first_disk_revives_nothing(tmp_path):
    server = server_on("erasure", tmp_path)
    source = as_source(server.drives)
    with server.serving("MinioImported"):
        for drive in server.drives:
            (drive / "later").mkdir()
        migrate(source, server, "later")
        assert server.ask("DELETE", "/later")[0] == 204
        for path in server.drives[0].glob(".storectl/*-from-minio"):
            path.unlink()
        migrate(source, server, "later")
        assert server.ask("GET", "/later")[0] == 404
