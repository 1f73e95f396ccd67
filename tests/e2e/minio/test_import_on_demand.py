"""Requests see all of MinIO's volume although the sweep, which these tests pause, has imported nothing."""

import http.client
import itertools
import random
from contextlib import closing

import pytest

from tests.support.migrate.stores import connect
from tests.support.minio.importing import clone_key, server_on
from tests.support.minio.volumes import contents, expected_contents, flip_byte
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
NAMES = "a", "a-b", "a0", "b", "\x7f", "ä"
PATHS = ["/".join(names) for depth in (1, 2, 3) for names in itertools.product(NAMES, repeat=depth)]


@pytest.mark.long
@pytest.mark.parametrize("workers", ["1", "3"])
def test_each_operation_finds_an_untouched_key_and_the_sweep_undoes_nothing(tmp_path, workers):
    server = server_on("single", tmp_path)
    clone_key(tmp_path / "data/plain/SHA1", tmp_path / "data/small", ["one", "two"])
    server.pause_before_import()
    before = server.minio_files()
    with server.serving(STORECTL_NODE_WORKERS=workers), closing(connect(server)) as s3:
        assert server.ask("GET", "/plain/SHA1", key="bob") == (200, b"summed")
        assert server.ask("PUT", "/plain/SHA256", b"", "", {"if-none-match": "*"})[0] == 412
        assert server.ask("PUT", "/plain/CRC32", b"newer")[0] == 200
        s3.copy_object(Bucket="plain", Key="copy", CopySource="plain/CRC32C")
        s3.delete_objects(Bucket="plain", Delete={"Objects": [{"Key": "parts"}]})
        s3.create_multipart_upload(Bucket="plain", Key="tree/a0")
        s3.put_bucket_versioning(Bucket="plain", VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(Bucket="plain", Key="tree/a_")
        for key in "tree/a__XLDIR__", "SHA1/xl.meta", "../versioned/history", "x" * 300, "tree//a0":
            assert server.ask("GET", f"/plain/{key}")[0] == 404
        deletions = "/small/one", "/small", "/small/two", "/small"
        assert [server.ask("DELETE", path)[0] for path in deletions] == [204, 409, 204, 204]
        assert server.ask("PUT", "/small")[0] == 200
        assert (
            "only in MinIO's files"
            in server.storectl("object", "inspect", "plain", "reduced").stdout
        )
        assert "(paused), and all are served meanwhile: 0 keys" in server.warnings()
    with server.serving(STORECTL_NODE_WORKERS=workers):
        server.storectl("heal", "resume").check_returncode()
        block_until(lambda: "MinioImported" in server.log.read_text())
        assert server.imported_keys() > 20
        assert "--accept-missing=4" in server.remove_minio("--yes", "--accept-missing=3").stderr
        assert server.minio_files() == before
        server.remove_minio("--yes", "--accept-missing=4").check_returncode()
        assert (server.minio_files(), "MinIO" in server.warnings()) == ({}, False)
        for key, data in {"CRC32": b"newer", "copy": b"summed", "tree/a0": b"tree/a0"}.items():
            assert server.ask("GET", f"/plain/{key}") == (200, data)
        assert server.ask("GET", "/plain/tree/a_", b"", "versionId=null") == (200, b"tree/a_")
        assert [server.ask("GET", path)[0] for path in ("/plain/parts", "/small/one")] == [404, 404]


@pytest.mark.long
@pytest.mark.parametrize("sample", ["single", "erasure"])
def test_the_store_shows_what_minio_showed_before_the_sweep_and_after_the_move(tmp_path, sample):
    server = server_on(sample, tmp_path)
    server.pause_before_import()
    with server.serving(), closing(connect(server)) as s3:
        assert contents(s3) == expected_contents(tmp_path)
        server.storectl("heal", "resume").check_returncode()
        server.remove_minio("--yes").check_returncode()
        assert (server.minio_files(), contents(s3)) == ({}, expected_contents(tmp_path))


@pytest.mark.long
@pytest.mark.parametrize("buckets", [12, 150])
def test_listings_of_untouched_keys_agree_with_a_model(tmp_path, buckets):
    server, rng, keys = server_on("single", tmp_path), random.Random(buckets), {}
    for name in (f"bucket-{number}" for number in range(buckets)):
        keys[name] = {
            path + rng.choice(["", "", "/"])
            for path in rng.sample(PATHS, 20) + rng.sample(NAMES, 3)
        }
        clone_key(tmp_path / "data/plain/SHA1", tmp_path / "data" / name, keys[name])
    server.pause_before_import()
    with server.serving(), closing(connect(server)) as s3:
        for bucket, present in keys.items():
            for _ in range(3):
                deleted = rng.sample(sorted(present), 5)
                s3.delete_objects(
                    Bucket=bucket, Delete={"Objects": [{"Key": key} for key in deleted]}
                )
                s3.put_object(Bucket=bucket, Key=(added := rng.choice(PATHS)))
                present.difference_update(deleted)
                present.add(added)
                query = {
                    "Prefix": rng.choice(sorted(present))[: rng.choice([0, 0, 1, 2, 4])],
                    "Delimiter": rng.choice(["", "/", "/", "-", "\x7f", "/a"]),
                }
                operation = rng.choice(["list_objects", "list_objects_v2", "list_object_versions"])
                pages = s3.get_paginator(operation).paginate(
                    Bucket=bucket, MaxKeys=rng.choice([1, 3, 99]), **query
                )
                listed = pages.search("[Contents[].Key, Versions[].Key, CommonPrefixes[].Prefix][]")
                assert sorted(listed) == roll_up(present, *query.values()), (operation, query)


def roll_up(keys, prefix, delimiter):
    rests = (key.removeprefix(prefix) for key in keys if key.startswith(prefix))
    return sorted({prefix + "".join(rest.partition(delimiter or "\0")[:2]) for rest in rests})


@pytest.mark.long
def test_no_range_has_a_wrong_byte_whenever_the_damage_has_occurred(tmp_path):
    server = server_on("single", tmp_path)
    part = next(tmp_path.glob("data/plain/parts/*/part.3"))

    def read(key, first, last):
        return server.ask("GET", f"/plain/{key}", b"", "", {"range": f"bytes={first}-{last}"})

    with server.serving():
        whole = server.ask("GET", "/plain/parts")[1]
        for first, last in (0, 0), ((1 << 20) - 1, 1 << 20), ((5 << 20) - 7, len(whole) - 1):
            assert read("parts", first, last) == (206, whole[first : last + 1])
        flip_byte(part, 1000)
        assert read("parts", 0, 2000)[0] == 500
        assert read("parts", 5 << 20, len(whole) - 1) == (206, whole[5 << 20 :])

        end = server.ask("GET", "/plain/reduced")[1][1 << 20 :]
        flip_byte(next(tmp_path.glob("data/plain/reduced/*/part.1")), 1000)
        assert read("reduced", 0, 2000)[0] == 500
        assert read("reduced", 1 << 20, 2 << 20) == (206, end)


@pytest.mark.long
def test_damage_is_an_error_and_the_move_keeps_what_it_cannot_copy(tmp_path):
    server = server_on("single", tmp_path)
    server.pause_before_import()
    with server.serving():
        for pattern in "described/*/part.1", "parts/*/part.3":
            flip_byte(next(tmp_path.glob(f"data/plain/{pattern}")), 1000)
        flip_byte(tmp_path / "data/versioned/history/xl.meta", 40)
        assert server.ask("GET", "/versioned/history")[0] == 500
        assert server.ask("GET", "/plain/described", b"", "", {"range": "bytes=0-9"})[0] == 500
        with pytest.raises((http.client.HTTPException, OSError)):
            server.ask("GET", "/plain/parts")
        server.storectl("heal", "resume").check_returncode()
        done = server.remove_minio("--yes", "--accept-loss", "--accept-missing=1")
        assert (done.returncode, "plain/parts" in done.stdout) == (1, True)
        assert "2 objects cannot be moved" in server.warnings()
        assert {path.name for path in tmp_path.glob("data/[a-z]*/*")} == {"described", "parts"}
        flip_byte(next(tmp_path.glob("data/plain/parts/*/part.3")), 1000)
        server.ask("DELETE", "/plain/described")
        server.remove_minio("--yes", "--accept-missing=1").check_returncode()
        assert len(server.ask("GET", "/plain/parts")[1]) == (5 << 20) + 1003


@pytest.mark.long
def test_keys_are_unavailable_and_not_absent_while_the_files_cannot_be_opened(tmp_path):
    server = server_on("single", tmp_path)
    server.pause_before_import()
    with server.serving():
        pass
    flip_byte(tmp_path / "data/.minio.sys/format.json", 0)
    with server.serving():
        server.storectl("heal", "resume").check_returncode()
        block_until(lambda: "has stalled" in server.warnings())
        assert [server.ask("GET", path)[0] for path in ("/plain/SHA1", "/plain")] == [503, 503]
        flip_byte(tmp_path / "data/.minio.sys/format.json", 0)
        block_until(lambda: "MinioImported" in server.log.read_text())
        assert server.ask("GET", "/plain/SHA1") == (200, b"summed")
