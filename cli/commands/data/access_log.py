"""`storectl access-log`: write the requests to a bucket into another bucket."""

from pathlib import Path
from xml.etree import ElementTree as ET

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE
from cli.output.console import paragraph, show, table
from cli.s3_client import call_s3
from cluster.admin.api.web import AccessLogInfo, ListAccessLogs

_QUERY = {"logging": ""}


@click.group("access-log")
def access_log() -> None:
    """Log the requests to a bucket, in the format of S3's server access logs."""


@access_log.command("enable")
@click.argument("bucket")
@click.argument("target")
@click.option(
    "--prefix", help="The beginning of the keys of the log objects. The default is BUCKET/."
)
@STATE
def access_log_enable(*, bucket: str, target: str, prefix: str | None, state: Path | None) -> None:
    """Write the access log of BUCKET into the bucket TARGET."""
    prefix = f"{bucket}/" if prefix is None else prefix
    root = ET.Element("BucketLoggingStatus")
    enabled = ET.SubElement(root, "LoggingEnabled")
    ET.SubElement(enabled, "TargetBucket").text = target
    ET.SubElement(enabled, "TargetPrefix").text = prefix
    call_s3(state, "PUT", bucket, query=_QUERY, body=ET.tostring(root))
    paragraph(f"requests to bucket {bucket} are logged to {target}/{prefix}")


@access_log.command("disable")
@click.argument("bucket")
@STATE
def access_log_disable(*, bucket: str, state: Path | None) -> None:
    """Stop logging the requests to a bucket. Its log objects are kept."""
    call_s3(state, "PUT", bucket, query=_QUERY, body=b"<BucketLoggingStatus/>")
    paragraph(f"requests to bucket {bucket} are no longer logged")


@access_log.command("list")
@STATE
@JSON
def access_log_list(*, state: Path | None, as_json: bool) -> None:
    """List the buckets of all accounts whose requests are logged."""
    show(call_node(state, ListAccessLogs()), _print_logs, as_json=as_json)


def _print_logs(logs: list[AccessLogInfo]) -> None:
    rows = [(log.bucket, log.target_bucket, log.target_prefix) for log in logs]
    table(("BUCKET", "TARGET", "PREFIX"), rows)
