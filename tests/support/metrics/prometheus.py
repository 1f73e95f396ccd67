"""Runs Prometheus with the files of deploy/monitoring/."""

import contextlib
import json
import re
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import attrs

from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.metrics.scraping import fetch
from tests.support.programs import require
from tests.support.waiting import eventually

MONITORING = ROOT / "deploy/monitoring"
_VARIABLES = {"$job": "storectl", "$node": ".*", "$__rate_interval": "5m"}


@attrs.frozen
class Prometheus:
    """A running Prometheus."""

    url: str

    def ask(self, path: str, **query: str):
        """Returns the data of a call of its HTTP API."""
        status, text = fetch(self.url, f"/api/v1/{path}?{urlencode(query)}")
        assert status == 200, text
        return json.loads(text)["data"]

    def query(self, expression: str) -> list[float]:
        """Returns the current values of an expression of the dashboard."""
        for name, value in _VARIABLES.items():
            expression = expression.replace(name, value)
        return [float(one["value"][1]) for one in self.ask("query", query=expression)["result"]]

    def firing(self, name: str) -> list[dict]:
        """Returns the alerts of this name that fire."""
        alerts = self.ask("alerts")["alerts"]
        return [
            one for one in alerts if (one["labels"]["alertname"], one["state"]) == (name, "firing")
        ]

    def wait_for_alerts(self, name: str, count: int) -> list[dict]:
        """Waits until exactly `count` alerts of this name fire, and returns them."""

        def check():
            alerts = self.firing(name)
            assert len(alerts) == count, alerts
            return alerts

        return eventually(check)


def dashboard_queries() -> list[str]:
    """Returns the queries of all panels, and the selectors from which the variables get their values."""
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    queries = [
        target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())
    ]
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]):
            queries.append(f"count by ({found[2]}) ({found[1]})")
    return queries


@contextlib.contextmanager
def running_prometheus(root: Path, admin_urls: Sequence[str], token: str) -> Iterator[Prometheus]:
    """Runs Prometheus with the shipped configuration and rules. Only the targets and the waiting times differ."""
    root.mkdir()
    targets = json.dumps([urlsplit(url).netloc for url in admin_urls])
    config = re.sub(
        r"targets: .*", f"targets: {targets}", (MONITORING / "prometheus.yml").read_text()
    )
    (root / "prometheus.yml").write_text(config.replace("interval: 15s", "interval: 3s"))
    rules = (MONITORING / "alerts.yml").read_text()
    (root / "alerts.yml").write_text(re.sub(r"for: \w+", "for: 0s", rules))
    (root / "storectl.token").write_text(token)
    address = f"127.0.0.1:{free_port()}"
    command = [
        require("prometheus"),
        f"--config.file={root}/prometheus.yml",
        f"--storage.tsdb.path={root}/data",
        f"--web.listen-address={address}",
    ]
    with (root / "log.txt").open("wb") as log, subprocess.Popen(command, stderr=log) as process:
        try:
            prometheus = Prometheus(f"http://{address}")
            eventually(lambda: prometheus.ask("rules"))
            yield prometheus
        finally:
            process.kill()
