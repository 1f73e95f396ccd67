"""Websites and access logs on real nodes, for the tests of other directories."""

import contextlib
from pathlib import Path

from tests.support.e2e.client import connect_to
from tests.support.e2e.node import NodeProcess
from tests.support.metrics.scraping import Scraper, rises


def web_configuration(directory: Path) -> str:
    """Returns the flag for a node that serves BUCKET.localhost, and delivers access logs at once."""
    file = directory / "web.toml"
    file.write_text(
        '[ext.website]\ndomains = ["localhost"]\n[ext.access_log]\ninterval_seconds = 0.1\n'
    )
    return f"--config={file}"


def serve_a_logged_website(node: NodeProcess, metrics: Scraper) -> None:
    """Changes the metrics of both extensions."""
    for command in (
        "bucket create site",
        "website enable site --redirect-to example.org",
        "access-log enable site site",
    ):
        done = node.storectl(*command.split())
        assert done.returncode == 0, done.stderr
    with (
        metrics.expecting(
            rises("website_responses_total", 1, result="redirect"),
            rises("s3_requests_total", 1, operation="Website", status="301"),
            rises("access_log_records_total", result="delivered"),
        ),
        contextlib.closing(connect_to(node.endpoint, timeout=60)) as connection,
    ):
        connection.request("GET", "/page", headers={"Host": "site.localhost"})
        scheme = node.endpoint.partition(":")[0]
        assert connection.getresponse().getheader("Location") == f"{scheme}://example.org/page"
    assert node.storectl("access-log", "disable", "site").returncode == 0
    metrics.has("access_log_buffered_bytes", 0)
