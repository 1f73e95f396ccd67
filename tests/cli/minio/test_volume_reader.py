"""Reads volumes that a real MinIO has written, after drives and files have been removed, damaged or forged."""

import hashlib
import itertools
import json
import os
import re
import shutil

import msgspec
import pytest

from cli.migrate.minio.export import read_iam_export
from cli.migrate.minio.identities import convert_export
from cli.migrate.report import MigrationReport
from cli.minio.volume_reader import gaps
from cli.minio.volume_reader.buckets import read_volume_bucket
from cli.minio.volume_reader.files import scan_drives
from cli.minio.volume_reader.fingerprint import fingerprint_volume
from cli.minio.volume_reader.identities import read_identities
from cli.minio.volume_reader.opening import open_volume
from cluster.base.errors import ConfigError
from tests.support.minio.volumes import (
    ROOT_USER,
    expected_contents,
    flip_byte,
    unpack_sample,
    with_checksum,
)


@pytest.fixture
def drive(tmp_path):
    return unpack_sample("single", tmp_path)[0]


@pytest.fixture
def drives(tmp_path):
    """Three sets of four drives."""
    return unpack_sample("erasure", tmp_path)


def data_of(version):
    return b"".join(version.content.data.verified(version.etag).read(range(version.size)))


def newest(drives, key):
    return open_volume(drives).find("plain", key).versions[-1]


def holders(drives, key):
    """Returns the drives of a key in the order of their shards."""
    return [shard.drive for shard in newest(drives, key).content.data.shards]


def findings(drives, *, is_loss=True):
    fingerprint_volume(open_volume(drives), report := MigrationReport())
    found = [one for group in report.groups.values() for one in group.examples]
    return {one.key or one.subject: one.reason for one in found if one.is_loss == is_loss}


def forge(drive, key, old, new):
    path = drive / "plain" / key / "xl.meta"
    assert len(old) == len(new)
    assert old in path.read_bytes()
    path.write_bytes(with_checksum(path.read_bytes().replace(old, new)))


def test_any_two_drives_of_each_set_yield_all_versions_in_order(drives, tmp_path):
    for kept in [*itertools.combinations(range(4), 2), range(4)]:
        volume = open_volume([one for n, one in enumerate(drives) if n % 4 in kept][::-1])
        expected = expected_contents(tmp_path)
        assert volume.bucket_names() == sorted(expected)
        for name, bucket in expected.items():
            found = list(volume.walk(name))
            assert [one.key for one in found] == sorted(bucket["keys"])
            for one in found:
                if one.key == "reduced" and len(kept) == 2:  # it has three data shards
                    assert [finding.reason for finding in one.findings] == [gaps.GAP_QUORUM]
                    continue
                shown = [entry[2] for entry in bucket["keys"][one.key] if isinstance(entry, list)]
                assert (len(one.versions), one.findings) == (len(shown), [])
                read = [data_of(version) for version in one.versions[::-1] if not version.is_marker]
                digests = [entry["data"] for entry in shown if entry != "delete marker"]
                assert [hashlib.sha256(data).hexdigest() for data in read] == digests


def test_drives_that_would_hide_a_part_of_the_store_are_refused(drives, tmp_path):
    other = unpack_sample("single", tmp_path / "other")
    (drives[1] / ".minio.sys/buckets/.healing.bin").touch()
    for given, message in (
        (drives[:8], "1 of MinIO's 2 pools"),
        (drives[8:], "1 of MinIO's 2 pools"),
        (drives[4:], "only 0 of the 4 drives"),
        (drives[3:], "only 1 of the 4 drives"),
        (drives[:2] + drives[4:], "only 1 of the 4 drives"),
        (drives + other, "several MinIO deployments"),
        ([*drives, shutil.copytree(drives[0], tmp_path / "copy")], "copies of one drive"),
    ):
        with pytest.raises(ConfigError, match=message):
            open_volume(given)


def test_damaged_shards_are_bypassed_until_too_few_are_left(drives):
    version = newest(drives, "described")
    data = data_of(version)
    files = [next(one.glob("plain/described/*/part.1")) for one in holders(drives, "described")]
    for number in 0, 2:
        flip_byte(files[number], 1000)
        assert b"".join(version.content.data.read(range(7, 299_000))) == data[7:299_000]
    flip_byte(files[1], 1000)  # the same change in all three satisfies the parity
    with pytest.raises(gaps.GapError, match="damaged"):
        data_of(version)


def test_intact_shards_are_never_joined_in_a_wrong_order(drives):
    data, held = data_of(newest(drives, "SHA1")), holders(drives, "SHA1")
    for number, one in enumerate(held):  # as MinIO does when it copies an object onto itself
        forge(one, "SHA1", b"EcIndex%c" % (number + 1), b"EcIndex%c" % ((number ^ 2) + 1))
    assert data_of(newest(drives, "SHA1")) == data
    shutil.copy(held[1] / "plain/SHA1/xl.meta", held[0] / "plain/SHA1/xl.meta")
    with pytest.raises(gaps.GapError, match="do not yield its ETag"):
        data_of(newest(drives, "SHA1"))


def test_inline_data_is_found_without_its_flag(drive):
    forge(drive, "SHA1", b"inline-data", b"other-thing")
    assert data_of(newest([drive], "SHA1")) == b"summed"


def test_drives_that_are_out_of_date_are_outvoted(drives):
    stale, _, *others = holders(drives, "described")
    forge(stale, "described", b"team=", b"tame=")
    assert "team" in newest(drives, "described").content.attributes.tags
    assert findings([one for one in drives if one not in others])["described"] == gaps.GAP_QUORUM

    stale, *others = holders(drives, "SHA1")
    for one in others:
        shutil.rmtree(one / "plain/SHA1")
    (stale / "removed-bucket").mkdir()
    assert "removed-bucket" not in open_volume(drives).bucket_names()
    assert not open_volume(drives).find("plain", "SHA1").versions
    assert (findings(drives), [*findings(drives, is_loss=False)]) == ({}, ["SHA1"])
    # Without two of those drives, the one that lacks it may be the one that is out of date.
    assert findings([one for one in drives if one not in others[1:]])["SHA1"] == gaps.GAP_QUORUM


def test_the_checksums_of_blocks_confirm_data_whose_etag_is_no_md5(drive):
    volume = open_volume([drive])
    keys = [*volume.walk("plain"), *volume.walk("locked"), *volume.walk(".minio.sys/config")]
    small = [one for key in keys for one in key.versions if one.size < 400_000]
    # The hash pads the end of a block in eight ways.
    assert len({(one.size & 16, one.size & 3) for one in small}) == 8
    for one in small:
        assert one.content.data.verified("random-1") is one.content.data


def test_links_special_files_and_forged_metadata_are_gaps(drive, tmp_path):
    plain = drive / "plain"
    for path in "CRC32", "CRC32C/xl.meta", next(plain.glob("described/*-*")):
        (plain / path).symlink_to((plain / path).rename(tmp_path / (plain / path).name))
    (plain / "SHA1/xl.meta").unlink()
    os.mkfifo(plain / "SHA1/xl.meta")
    flip_byte(plain / "SHA256/xl.meta", 200)
    flip_byte(plain / "empty/xl.meta", 6)
    (plain / "copied/xl.meta").write_bytes(b"XL2 \1\0\3\0\xc6\xff\xff\xff\xff")
    (plain / "tree/a0/xl.meta").write_bytes(b"")
    (plain / "tree/a_/xl.meta").rename(plain / "tree/a_/xl.json")
    forge(drive, "parts", b"EcBSize\xd2\0", b"EcBSize\xd2\x7f")
    (plain / os.fsdecode(b"\xff")).mkdir()
    (plain / ("directory/" * 104)).mkdir(parents=True)
    (plain / "by-hand").touch()
    expected = {
        **dict.fromkeys(["CRC32", "CRC32C", "SHA1"], gaps.GAP_SPECIAL),
        **dict.fromkeys(["SHA256", "copied", "tree/a0", "parts"], gaps.GAP_METADATA),
        **dict.fromkeys(["empty", "tree/a_"], gaps.GAP_FORMAT),
        **dict.fromkeys(["\\xff", "directory/" * 102 + "directory"], gaps.GAP_NAME),
    }
    assert findings([drive]).items() >= expected.items()
    assert [*findings([drive], is_loss=False)] == ["by-hand"]
    with pytest.raises(gaps.GapError, match="symbolic link"):
        data_of(newest([drive], "described"))
    assert not open_volume([drive]).find("plain", "../../CRC32").versions


def test_metadata_cannot_add_headers_to_the_import(drive):
    forge(drive, "described", b"dark  red", b"\xe4\r\nhost:x")
    forge(drive, "described", b"cache-control", b"x-amz-meta-\r\n")
    forge(drive, "described", b"content-encoding", b"x-amz-grant-read")
    headers = newest([drive], "described").content.attributes.headers
    amz = {name: value for name, value in headers.items() if name.startswith("x-amz")}
    assert amz == {"x-amz-meta-colour": "\xe4  host:x"}


def test_identities_equal_those_of_an_export_and_are_never_read_in_part(drive, tmp_path):
    def converted(export):
        found = convert_export(export, source_key=ROOT_USER, now_ms=1)
        found.declaration.policies.pop("diagnostics", None)  # nobody has it
        return found.declaration, found.secrets

    volume, report = open_volume([drive]), MigrationReport()
    exported = read_iam_export(tmp_path / "iam.zip")
    assert converted(read_identities(volume, report)) == converted(exported)
    flip_byte(drive / ".minio.sys/config/iam/policydb/groups/team.json/xl.meta", -55)
    assert not read_identities(volume, report).users
    assert not report.is_complete


def test_versions_are_never_dropped_silently_with_the_settings_of_their_bucket(drive):
    volume, settings = open_volume([drive]), drive / ".minio.sys/buckets/versioned"
    flip_byte(settings / ".metadata.bin/xl.meta", -1)
    assert [*findings([drive])] == ["settings"]
    assert len(read_volume_bucket(volume, "versioned").find("history").versions) == 5
    shutil.rmtree(settings)
    assert [*findings([drive])] == ["deleted", "history"]


def test_the_fingerprint_changes_with_the_content_alone(drive):
    def fingerprint():
        return fingerprint_volume(open_volume([drive]), MigrationReport())

    seen = {fingerprint()}
    (drive / "made-by-hand").mkdir()
    assert fingerprint() in seen
    forge(drive, "described", b"team=", b"tame=")
    for path in "plain/empty", ".minio.sys/config/iam/users/eve", ".minio.sys/buckets/plain":
        seen.add(fingerprint())
        shutil.rmtree(drive / path)
    assert len({*seen, fingerprint()}) == 5


def test_a_stored_fingerprint_stays_valid_after_an_upgrade(tmp_path):
    """These values may change only when the samples are written anew."""
    for name, pinned in {"single": "fee7d8c03e4a3187", "gaps": "1b0b3c7d335abcff"}.items():
        volume = open_volume(unpack_sample(name, tmp_path / name))
        assert fingerprint_volume(volume, MigrationReport()).startswith(pinned)


def test_a_directory_is_the_same_when_it_is_read_in_several_passes(drives):
    whole = list(scan_drives(drives, "plain"))
    for at_once in 1, 4, 9:
        assert list(scan_drives(drives, "plain", at_once)) == whole


def test_an_unknown_format_is_refused_with_advice(drive):
    path = drive / ".minio.sys/format.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"version": "2"}))
    with pytest.raises(ConfigError, match="start MinIO on the volume"):
        open_volume([drive])


def test_a_deleted_version_that_awaits_replication_stays_deleted(drive):
    path = drive / "plain/SHA1/xl.meta"
    stored = path.read_bytes()
    [checksum] = re.findall(rb"\xb4x-minio-internal-crc\xc4\x15.{21}", stored, re.DOTALL)
    forge(drive, "SHA1", checksum, b"\xbcx-minio-internal-purgestatus\xc4\x0darn:a=FAILED;")
    found = open_volume([drive]).find("plain", "SHA1")
    assert (found.versions, found.findings) == ([], [])


def test_the_files_of_the_longest_key_are_not_gaps(drive):
    key = "/".join(["a" * 204] * 5)
    shutil.copytree(drive / "plain/described", drive / "plain" / key)
    assert findings([drive]) == {}
    assert data_of(newest([drive], key))


def test_a_format_cannot_claim_millions_of_sets(drive):
    path = drive / ".minio.sys/format.json"
    stored = json.loads(path.read_text())
    stored["xl"]["sets"] *= 20_000
    path.write_text(json.dumps(stored))
    with pytest.raises(ConfigError, match="damaged"):
        open_volume([drive])


@pytest.mark.long
@pytest.mark.parametrize(("versions", "items"), [(1, 400_000), (50, 10_000)])
def test_metadata_that_would_fill_the_memory_is_a_gap(drives, versions, items):
    pack = msgspec.msgpack.encode
    marker = {"ID": bytes(16), "MTime": 1, "MetaSys": dict.fromkeys(map(str, range(items)))}
    table = bytes([3, 3, versions]) + (pack(b"") + pack(pack({"DelObj": marker}))) * versions
    for drive in holders(drives, "described")[:3]:
        (drive / "plain/described/xl.meta").write_bytes(
            with_checksum(b"XL2 \1\0\3\0" + pack(table))
        )
    found = open_volume(drives).find("plain", "described")
    assert [one.reason for one in found.findings] == [gaps.GAP_TOO_LARGE]
