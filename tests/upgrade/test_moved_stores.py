"""A store that 1.0 or 1.1 has formed arrives whole in a new one, by the steps of docs/how-to/upgrade.md."""

import json

import pytest
import yaml

from tests.support.e2e.node import running_node
from tests.support.migrate.stores import migrate
from tests.support.tier.processes import run
from tests.support.upgrade.frozen_stores import running_frozen_store
from tests.support.upgrade.release import check_out_release
from tests.support.upgrade.sample_store import CONTENTS, USER_KEYS, connect_s3, describe_store

pytestmark = [pytest.mark.e2e, pytest.mark.long]

# What a copy need not keep: the ids of versions beside a null version, and the class of an object on a tier.
_MAY_DIFFER = ("x-amz-version-id", "x-amz-storage-class")


def carry_configuration(old, new, directory):
    """Applies the export of the old store, with the secrets that it lacks."""
    declaration = yaml.safe_load(old.storectl("export").stdout)
    access_key, secret_key = USER_KEYS
    secrets = {"user": secret_key, "remote": old.secret_key}
    for name, secret in secrets.items():
        (directory / name).write_text(secret)
    declaration["users"]["ann"]["keys"][access_key]["secret"] = {"file": str(directory / "user")}
    declaration["remotes"]["itself"]["secret_key"] = {"file": str(directory / "remote")}
    (directory / "store.yaml").write_text(yaml.safe_dump(declaration))
    run(new, "apply", str(directory / "store.yaml"), "--yes")


def list_contents(bucket):
    """Returns the versions in the order of their listing, and the keys of the delete markers."""
    versions = [
        (
            {name: version[name] for name in ("Key", "IsLatest", "Size", "sha256", "tags")},
            {name: value for name, value in version["headers"].items() if name not in _MAY_DIFFER},
        )
        for version in bucket["versions"]
    ]
    return versions, [marker["Key"] for marker in bucket["markers"]]


@pytest.mark.parametrize("store", ["level-1", "level-2"])
def test_every_version_arrives(tmp_path, tmp_path_factory, store):
    release = check_out_release(tmp_path_factory.mktemp("release"))
    with (
        running_frozen_store(tmp_path / "old", store, source=release) as old,
        running_node(tmp_path / "new", drives=1, is_backed_up=True) as new,
    ):
        carry_configuration(old, new, tmp_path)
        report = migrate(old, new, status=1)
        lost = [one for kind in report["findings"] if kind["is_loss"] for one in kind["examples"]]
        assert [one["subject"] for one in lost] == [
            "notification",
            "replication",
        ]  # `apply` has set them
        with connect_s3(new, USER_KEYS) as ann:
            assert ann.get_object(Bucket="plain", Key="empty")["Body"].read() == b""
        now = describe_store(new)
    then = json.loads((tmp_path / "old" / CONTENTS).read_text())
    buckets = [
        name for name, value in then.items() if isinstance(value, dict) and "versions" in value
    ]
    assert "plain" in buckets
    for name in buckets:
        assert list_contents(now[name]) == list_contents(then[name]), name
