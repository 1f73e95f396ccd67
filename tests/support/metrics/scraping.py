"""Reads /metrics of a real node, and checks how its values change."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator

import attrs
from prometheus_client.parser import text_string_to_metric_families

import cli.minio.start
import cli.minio.volume_import.service  # noqa: F401 - these register the meters of the node
import ext.grpc.meters  # noqa: F401 - an extra, which not every node loads
from cluster.base.meters import METERS, HistogramMeter
from ext.loading import load_extensions
from tests.support.e2e.client import connect_to
from tests.support.e2e.commands import text_output
from tests.support.e2e.node import NodeProcess
from tests.support.programs import require
from tests.support.waiting import eventually

load_extensions((), {})  # registers the meters of the built-in extensions

ADMIN_LISTENER = {"STORECTL_ADMIN_LISTEN": "127.0.0.1:0"}
# See tests/e2e/console/test_zone_display.py.
ZONE_FAMILIES = {"node_zone", "cluster_tolerated_zone_failures"}
# The families that need several nodes or drives to change. A single node changes all others.
CLUSTER_FAMILIES = {
    name
    for name in METERS
    if name.startswith(("cluster_", "set_", "drive_", "peer_", "repair_", "state_"))
    and name not in {"cluster_buckets", "cluster_objects", "cluster_stored_bytes", *ZONE_FAMILIES}
}
# These need a consumer of the change feed. See test_change_feed.py and test_queue_limit.py in tests/e2e.
FEED_FAMILIES = {name for name in METERS if name.startswith("feed_")}
QUEUE_LIMIT_FAMILIES = {
    "feed_overflowed_changes_total",
    "feed_queue_bytes",
    "feed_queue_limit_ratio",
}
# See tests/e2e/console/test_moves.py.
MOVE_FAMILIES = {name for name in METERS if name.startswith(("move_", "recoding_", "recoded_"))}
GRPC_FAMILIES = {name for name in METERS if name.startswith("grpc_")}  # see tests/e2e/grpc/
LDAP_FAMILIES = {name for name in METERS if name.startswith("ldap_")}  # see tests/e2e/identity/


def fetch(url: str, path: str, token: str = "") -> tuple[int, str]:
    """Sends a GET, and returns the status and the body."""
    with contextlib.closing(connect_to(url, timeout=60)) as connection:
        connection.request(
            "GET", path, headers={"Authorization": f"Bearer {token}"} if token else {}
        )
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


@attrs.frozen
class Change:
    """What is to happen to the sum of the series with these labels. For a histogram, that is their count."""

    family: str
    labels: dict[str, str]
    is_right: Callable[
        [float | None, float | None], bool
    ]  # before and after; None if there is no series


def rises(family: str, by: float | None = None, **labels: str) -> Change:
    def is_right(before, after):
        increase = (after or 0) - (before or 0)
        return increase > 0 if by is None else increase == by

    return Change(family, labels, is_right)


def falls(family: str, **labels: str) -> Change:
    return Change(family, labels, lambda before, after: after is not None and after < before)


def becomes(family: str, value: object, **labels: str) -> Change:
    return Change(family, labels, lambda before, after: before != value and after == value)


@attrs.define
class Scraper:
    """The metrics of one node. `checked` collects the families whose values a test has verified."""

    node: NodeProcess
    token: str = ""
    checked: set[str] = attrs.field(factory=set)

    def text(self) -> str:
        status, text = fetch(self.node.admin_url, "/metrics", self.token)
        assert status == 200, text
        return text

    def lint(self) -> None:
        """Has promtool check the format and the names."""
        command = [require("promtool"), "check", "metrics"]
        done = subprocess.run(
            command, input=self.text(), capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stdout + done.stderr) == (0, "")

    def value(self, family: str, text: str = "", **labels: str) -> float | None:
        """Returns the sum of the series with these labels, or None if there is none."""
        meter = METERS[family]
        name = meter.exported_name + ("_count" if isinstance(meter, HistogramMeter) else "")
        lines = [
            line for line in (text or self.text()).splitlines() if line.startswith(f"{name}{{")
        ]
        values = [
            sample.value
            for parsed in text_string_to_metric_families("\n".join([*lines, ""]))
            for sample in parsed.samples
            if labels.items() <= sample.labels.items()
        ]
        return sum(values) if values else None

    def has(self, family: str, expected: object, **labels: str) -> None:
        """Waits until a family that a test cannot change has the value that the test knows from elsewhere."""

        def check():
            assert self.value(family, **labels) == expected, family

        eventually(check)
        self.checked.add(family)

    @contextlib.contextmanager
    def expecting(self, *changes: Change) -> Iterator[None]:
        """Waits after the block until it has had all these effects."""
        before = self.text()
        yield

        def check():
            after = self.text()
            for change in changes:
                values = [
                    self.value(change.family, text, **change.labels) for text in (before, after)
                ]
                assert change.is_right(*values), (change.family, change.labels, values)

        eventually(check)
        self.checked |= {change.family for change in changes}


def create_token(node, action):
    return text_output(node, "token", "create", action.replace(":", "-"), "--allow", action).strip()
