"""`storectl migrate` into a store that has imported MinIO. tests/interop/test_switching_in_place.py has more."""

import json
import uuid

import pytest

from tests.support.e2e.cluster import Place, free_port, is_ready
from tests.support.migrate.stores import migrate
from tests.support.minio.importing import (
    ImportingServer,
    advised_variable,
    clone_key,
    refused_migration,
    server_on,
)
from tests.support.minio.volumes import as_source, unpack_sample
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


def make_changes(server):
    for path in "/plain/SHA1", "/empty":
        assert server.ask("DELETE", path)[0] == 204
    assert server.ask("PUT", "/plain/own", b"own")[0] == 200
    server.storectl("user", "remove", "bob").check_returncode()


def assert_nothing_is_undone(server):
    assert server.ask("GET", "/plain/SHA1")[0] == 404
    assert server.ask("GET", "/empty")[0] == 404
    assert server.ask("GET", "/plain/own") == (200, b"own")
    assert server.ask("GET", "/plain/empty", key="bob")[0] == 403


@pytest.mark.long
def test_only_the_buckets_that_were_not_imported_can_be_migrated(tmp_path):
    server = server_on("single", tmp_path)
    (copy,) = unpack_sample("single", tmp_path / "copy")
    clone_key(copy / "plain/SHA1", copy / "later", ["key"])
    source = as_source([copy])
    state = "--state", server.drives[0]
    export = "--iam-export", tmp_path / "iam.zip"
    with server.serving():
        make_changes(server)
        assert "the identities, the bucket empty" in refused_migration(source, server, *state)
        assert ": the identities." in refused_migration(source, server, "later", *export, *state)
        assert ": the bucket empty." in refused_migration(source, server, "later", "empty")
        assert ": the bucket plain." in refused_migration(source, server, "plain", "--delete")
        writer = ImportingServer([], "ann", "ann-secret", server.endpoint)  # no administrator
        assert ": the bucket plain." in refused_migration(source, writer, "plain")
        reader = ImportingServer([], "of-ann", "of-ann-secret", server.endpoint)
        assert "s3:ReplicateObject" in refused_migration(source, reader, "later")
        assert server.ask("GET", "/later")[0] == 404

        migrate(source, server, "later", "--delete")
        assert server.ask("GET", "/later/key") == (200, b"summed")
        assert_nothing_is_undone(server)


@pytest.mark.long
def test_a_node_that_joins_after_the_removal_of_the_files_refuses_too(tmp_path):
    server = server_on("single", tmp_path)
    source = as_source(unpack_sample("single", tmp_path / "copy"))
    with server.serving("MinioImported"):
        server.remove_minio("--yes").check_returncode()
        make_changes(server)
    seed = f"127.0.0.1:{free_port()}"
    with server.serving(STORECTL_NODE_PEER_LISTEN=seed):
        token = tmp_path / "token.txt"
        token.write_text(server.storectl("node", "token").stdout)
        keys = server.access_key, server.secret_key
        options = f"--seed={seed}", f"--token-file={token}"
        second = Place().node(tmp_path / "second", 1, keys, free_port(), *options)
        try:
            second.start()
            block_until(lambda: is_ready(second), describe=second.log.read_text)
            assert "the identities" in refused_migration(source, second, "--state", second.state)
            for node in server, second:
                assert "the bucket plain" in refused_migration(source, node, "plain")
            assert_nothing_is_undone(server)
        finally:
            second.kill()


@pytest.mark.long
def test_a_minio_that_has_formatted_the_moved_volume_is_refused_too(tmp_path):
    server = server_on("single", tmp_path)
    with server.serving("MinioImported"):
        server.remove_minio("--yes").check_returncode()
        make_changes(server)
    server_on("single", tmp_path)
    format_file = tmp_path / "data/.minio.sys/format.json"
    reformatted = json.loads(format_file.read_text()) | {"id": str(uuid.uuid4())}
    format_file.write_text(json.dumps(reformatted))
    with server.serving(**advised_variable(server.refusal())):
        refusal = refused_migration(as_source(server.drives), server, "--state", server.drives[0])
        assert "the identities" in refusal
        assert_nothing_is_undone(server)
