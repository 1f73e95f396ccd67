"""The commands `mc ready` and `mc ping`. They run every few seconds, so they do not load the S3 client."""

import itertools
import ssl
import time
import urllib.error
import urllib.request
from http.client import HTTPException

import click

from cli.mc.aliases import require_alias
from cli.mc.session import McError, say

MC_HEALTH = click.Group()
_TIMEOUT_SECONDS = 5.0
_PAUSE_SECONDS = 0.5


@MC_HEALTH.command("ready")
@click.argument("alias")
@click.option("--cluster-read", is_flag=True, help="Wait only until the cluster can serve reads.")
@click.option("--maintenance", is_flag=True, help="Wait until this node can be stopped.")
def _ready(alias: str, *, cluster_read: bool, maintenance: bool) -> None:
    """Wait until a server is ready."""
    if cluster_read:
        check = "cluster/read"
    elif maintenance:
        check = "cluster"
    else:
        check = "ready"
    if maintenance:
        check += "?maintenance=true"
    while True:
        status, reason = ask_health(require_alias(alias).url, check)
        if status == 200:
            break
        say(f"The cluster '{alias}' is not ready: {reason}", alias=alias, healthy=False)
        time.sleep(_PAUSE_SECONDS)
    say(f"The cluster '{alias}' is ready", alias=alias, healthy=True)


@MC_HEALTH.command("ping")
@click.argument("alias")
@click.option(
    "--count", "-c", "--error-count", "-e", type=click.IntRange(1), help="The most attempts."
)
@click.option("--exit", "-x", "waits", is_flag=True, help="Try until the server answers.")
@click.option(
    "--interval", "-i", type=click.IntRange(0), default=1, help="Seconds between attempts."
)
def _ping(alias: str, *, count: int | None, waits: bool, interval: int) -> None:
    """Ask whether a server is ready or is importing a volume, by default once."""
    for number in itertools.count(1):
        url = require_alias(alias).url
        status, reason = ask_health(url)
        # An orchestrator that replaces unhealthy containers would never let a long import end.
        if status == 200 or reason.startswith("importing"):
            say(f"{number:3}: {url}   status=ok", counter=number)
            return
        is_single_attempt = not count and not waits
        if is_single_attempt or number == count:
            raise McError(f"{alias} is not ready: {reason}")
        time.sleep(interval)


def ask_health(url: str, check: str = "ready") -> tuple[int, str]:
    """Returns the status of a health check, or 0, and its reason. No secret is sent, so any certificate is accepted."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls)
    )
    try:
        try:
            answer = opener.open(f"{url.rstrip('/')}/-/{check}", timeout=_TIMEOUT_SECONDS)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        with answer:
            return answer.status, answer.read(1000).decode(errors="replace").strip()
    except (OSError, ValueError, HTTPException) as error:
        return 0, str(error)
