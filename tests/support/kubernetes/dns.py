"""Stands in for CoreDNS: dnsmasq serves the names of Services and of their pods."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx2

from tests.support.kubernetes.programs import run_daemon


@contextlib.contextmanager
def open_dns(api: httpx2.Client, directory: Path) -> Iterator[Callable[[], None]]:
    """Runs the server, and yields a function that brings its records up to date."""
    hosts = directory / "dns" / "hosts"
    hosts.parent.mkdir()
    hosts.touch()

    def update() -> None:
        if (records := "".join(_list_records(api))) != hosts.read_text():
            hosts.write_text(records)

    options = f"--conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --hostsdir={hosts.parent}"
    with run_daemon(f"dnsmasq --no-daemon {options}", directory):
        yield update


def _list_records(api: httpx2.Client) -> Iterator[str]:
    for service in api.get("/api/v1/services").raise_for_status().json()["items"]:
        metadata, address = service["metadata"], service["spec"]["clusterIP"]
        if address != "None":
            yield f"{address} {metadata['name']}.{metadata['namespace']}.svc.cluster.local\n"
    slices = api.get("/apis/discovery.k8s.io/v1/endpointslices").raise_for_status().json()
    for endpoints in slices["items"]:
        metadata = endpoints["metadata"]
        domain = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
        for endpoint in endpoints["endpoints"] or ():
            if endpoint["conditions"].get("ready") and "hostname" in endpoint:
                yield f"{endpoint['addresses'][0]} {endpoint['hostname']}.{domain}\n"
