"""`storectl website`: serve buckets as static websites."""

from pathlib import Path

import click
from msgspec.structs import replace

from cli.client import call_node
from cli.commands.options import JSON, STATE
from cli.output.console import paragraph, show, table
from cli.s3_client import call_s3
from cluster.admin.api.web import ListWebsites, WebsiteInfo
lazy from ext.website import rules
lazy from s3.protocol.xml import document

_QUERY = {"website": ""}


@click.group()
def website() -> None:
    """Serve the public objects of buckets as static websites."""


@website.command("enable")
@click.argument("bucket")
@click.option("--index", help="The index document of each directory. The default is index.html.")
@click.option("--error", help="The key of the page for the errors 403 and 404.")
@click.option(
    "--redirect-to", metavar="[PROTOCOL://]HOST", help="Redirect all requests to this host instead."
)
@STATE
def website_enable(
    *,
    bucket: str,
    index: str | None,
    error: str | None,
    redirect_to: str | None,
    state: Path | None,
) -> None:
    """Make a bucket a website, or change its documents. What is not given, such as its routing rules, is kept.

    This does not make any object public.
    """
    if redirect_to is None:
        answer = call_s3(state, "GET", bucket, query=_QUERY, accept="NoSuchWebsiteConfiguration")
        old = rules.parse_website(answer.body) if answer.status == 200 else rules.Website()
        new = replace(
            old,
            index_suffix=index or old.index_suffix or "index.html",
            error_key=old.error_key if error is None else error,
            redirect_all=None,
        )
    elif index or error:
        raise click.UsageError("--redirect-to cannot be combined with --index or --error.")
    else:
        protocol, _, host = redirect_to.removesuffix("/").rpartition("://")
        new = rules.Website(
            redirect_all=rules.WebsiteRedirect(protocol=protocol or None, host=host)
        )
    body = document("WebsiteConfiguration", rules.website_xml(new))
    call_s3(state, "PUT", bucket, query=_QUERY, body=body)
    paragraph(f"bucket {bucket} is a website now; `storectl website list` shows its host names")


@website.command("disable")
@click.argument("bucket")
@STATE
def website_disable(*, bucket: str, state: Path | None) -> None:
    """Delete the website configuration of a bucket. Its public objects can still be read through the S3 API."""
    call_s3(state, "DELETE", bucket, query=_QUERY)
    paragraph(f"bucket {bucket} is no longer a website")


@website.command("list")
@STATE
@JSON
def website_list(*, state: Path | None, as_json: bool) -> None:
    """List the websites of all accounts, with the host names at which this node serves them."""
    show(call_node(state, ListWebsites()), _print_websites, as_json=as_json)


def _print_websites(websites: list[WebsiteInfo]) -> None:
    rows = [
        (
            site.bucket,
            site.index_document or f"(redirects to {site.redirects_to})",
            site.error_document or "-",
            site.routing_rules,
            ", ".join(site.hosts) or "none: set ext.website.domains",
        )
        for site in websites
    ]
    table(("BUCKET", "INDEX", "ERROR", "RULES", "HOSTS"), rows)
