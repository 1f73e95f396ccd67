"""The commands of `mc` that create and remove buckets, and change their settings."""

import hashlib
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import unquote_plus
from xml.etree import ElementTree as ET

import click

from cli.mc.locations import (
    LocalLocation,
    ServerLocation,
    parse_any_location,
    parse_server_location,
)
from cli.mc.session import McError, for_each_target, json_line, say
from cli.output.text import parse_size
from cluster.state.input_files import read_json_text
from ext.minio.anonymous import ANONYMOUS_MODES, find_anonymous_mode, with_anonymous_mode
from s3.protocol.xml import document, element

_anonymous = click.Group("anonymous", help="Allow access without keys.")
_version = click.Group("version", help="Keep the versions of objects.")
_quota = click.Group("quota", help="Limit the size of a bucket.")
_rule = click.Group("rule", help="Let objects expire.")
_event = click.Group("event", help="Send notifications.")
MC_BUCKETS = click.Group(
    commands=[_anonymous, _version, _quota, _event, click.Group("ilm", [_rule])]
)
_targets = click.argument("targets", nargs=-1, required=True)
_target = click.argument("target", callback=lambda _, __, text: parse_server_location(text))
_ignore_existing = click.option(
    "--ignore-existing", "-p", is_flag=True, help="Succeed if it exists."
)
_EVENTS = {
    "put": "s3:ObjectCreated:*",
    "delete": "s3:ObjectRemoved:*",
    "get": "s3:ObjectAccessed:*",
}


@MC_BUCKETS.command("mb")
@_targets
@_ignore_existing
@click.option("--with-lock", "-l", is_flag=True, help="Enable Object Lock.")
@click.option("--with-versioning", is_flag=True, help="Enable versioning.")
@click.option("--region", default="us-east-1")
def _make(
    targets: Sequence[str],
    *,
    ignore_existing: bool,
    with_lock: bool,
    with_versioning: bool,
    region: str,
) -> None:
    """Create buckets. Without an alias, create directories, which in the server's volume become buckets."""
    headers = {"x-amz-bucket-object-lock-enabled": "true"} if with_lock else {}
    placed = document("CreateBucketConfiguration", element("LocationConstraint", region))
    body = b"" if region in {"", "us-east-1"} else placed

    def make(text: str) -> None:
        target = parse_any_location(text)
        if isinstance(target, LocalLocation):
            if with_lock or with_versioning:
                raise McError("a directory has no versions: name a bucket, as in ALIAS/BUCKET")
            Path(text).mkdir(parents=True, exist_ok=True)
        else:
            accept = "BucketAlreadyOwnedByYou" if ignore_existing or target.key else ""
            # In us-east-1, S3 lets the owner repeat the request, so it would not fail by itself.
            if not accept and _is_known(target):
                raise McError("the bucket exists, and you already own it: give --ignore-existing")
            target.send_to_bucket("PUT", headers=headers, body=body, accept=accept)
            if with_versioning:
                _set_versioning(target, "Enabled")
            if target.key:
                target.join("").send("PUT")
        say(f"Bucket created successfully `{text}`.", bucket=text, region="")

    for_each_target(targets, make)


@MC_BUCKETS.command("rb")
@_targets
@click.option("--force", is_flag=True, help="Also remove all objects and their versions.")
def _remove(targets: Sequence[str], *, force: bool) -> None:
    """Remove buckets."""

    def remove(text: str) -> None:
        target = parse_server_location(text)
        if target.key:
            raise McError("this is not a bucket: use `mc rm --recursive --force`")
        if force and target.send_to_bucket("HEAD", accept="HTTP 404").status == 404:
            return
        while force and (versions := _list_first_versions(target)):
            for key, version in versions:
                target.join(key).send("DELETE", query={"versionId": version})
        target.send_to_bucket("DELETE")
        say(f"Removed `{text}` successfully.", bucket=text)

    for_each_target(targets, remove)


@_anonymous.command("set")
@click.argument("mode", type=click.Choice(list(ANONYMOUS_MODES)))
@_target
def _set_mode(mode: str, target: ServerLocation) -> None:
    """Set what everybody may do with a bucket or a prefix. The rules for other prefixes stay."""
    policy = with_anonymous_mode(_read_policy(target), target.bucket, target.key, mode)
    if policy:
        target.send_to_bucket("PUT", "policy", body=json_line(policy).encode())
    else:
        target.send_to_bucket("DELETE", "policy")
    _say_mode(target, "is set to", policy)


@_anonymous.command("get")
@_target
def _get_mode(target: ServerLocation) -> None:
    """Show what everybody may do with a bucket or a prefix."""
    _say_mode(target, "is", _read_policy(target))


@_anonymous.command("set-json")
@click.argument("file", type=click.File("rb"))
@_target
def _set_policy(file: BinaryIO, target: ServerLocation) -> None:
    """Replace the policy of a bucket."""
    target.send_to_bucket("PUT", "policy", body=read_json_text(file).encode())
    say(f"Access permission for `{target.text}` is set from `{file.name}`", bucket=target.text)


@_anonymous.command("get-json")
@_target
def _get_policy(target: ServerLocation) -> None:
    """Print the policy of a bucket."""
    policy = _read_policy(target)
    say(json_line(policy), bucket=target.text, anonymous=policy)


@_version.command("enable")
@_target
def _enable_versioning(target: ServerLocation) -> None:
    """Enable versioning."""
    _set_versioning(target, "Enabled")
    _say_versioning(target, "Enabled")


@_version.command("suspend")
@_target
def _suspend_versioning(target: ServerLocation) -> None:
    """Suspend versioning."""
    _set_versioning(target, "Suspended")
    _say_versioning(target, "Suspended")


@_version.command("info")
@_target
def _get_versioning(target: ServerLocation) -> None:
    """Show the state of versioning."""
    _say_versioning(target, target.send_to_bucket("GET", "versioning").xml().findtext("Status", ""))


@_quota.command("set")
@_target
@click.option("--size", required=True, help="Such as 500MB or 1GiB.")
def _set_quota(target: ServerLocation, size: str) -> None:
    """Set the quota of a bucket."""
    try:
        count = parse_size(size, letter_base=1000)
    except ValueError as error:
        raise McError(f"--size: {error}") from error
    quota = {"quota": count, "quotatype": "hard"}
    target.client.admin("PUT set-bucket-quota", quota, bucket=target.bucket)
    say(
        f"Successfully set bucket quota of {size} on `{target.bucket}`",
        bucket=target.bucket,
        quota=count,
    )


@_rule.command("add")
@_target
@click.option("--prefix", default="")
@click.option("--expire-days", "--expiry-days", "days", type=click.IntRange(1))
@click.option("--noncurrent-expire-days", "noncurrent_days", type=click.IntRange(1))
@click.option("--expire-delete-marker", "markers", is_flag=True)
def _add_rule(
    target: ServerLocation,
    *,
    prefix: str,
    days: int | None,
    noncurrent_days: int | None,
    markers: bool,
) -> None:
    """Add a lifecycle rule, unless this command has added the same one before."""
    expiry = element("Days", days) if days else ""
    if markers:
        expiry += element("ExpiredObjectDeleteMarker", "true")
    rule = element("Status", "Enabled") + _wrap("Filter", element("Prefix", prefix or target.key))
    rule += _wrap("Expiration", expiry)
    if noncurrent_days:
        rule += _wrap("NoncurrentVersionExpiration", element("NoncurrentDays", noncurrent_days))
    name = hashlib.sha256(rule.encode()).hexdigest()[:20]
    stored = target.send_to_bucket("GET", "lifecycle", accept="NoSuchLifecycleConfiguration")
    rules = stored.xml().findall("Rule") if stored.body else []
    others = [other for other in rules if other.findtext("ID") != name]
    _put_rules(target, "lifecycle", others, _wrap("Rule", element("ID", name) + rule))
    say(f"Lifecycle configuration rule added with ID `{name}` to {target.text}.", id=name)


@_rule.command("ls")
@_target
def _list_rules(target: ServerLocation) -> None:
    """List the lifecycle rules, and fail if there are none."""
    for rule in target.send_to_bucket("GET", "lifecycle").xml().iter("Rule"):
        fields = {child.tag: child.text for child in rule.iter() if child.text}
        say("  ".join(f"{name}={text}" for name, text in fields.items()), **fields)


@_event.command("add")
@_target
@click.argument("arn")
@_ignore_existing
@click.option("--event", "kinds", default="put,delete,get")
@click.option("--prefix", default="")
@click.option("--suffix", default="")
def _add_event(
    target: ServerLocation, arn: str, *, ignore_existing: bool, kinds: str, **filters: str
) -> None:
    """Send the events of a bucket to a target."""
    events = {_EVENTS.get(kind, kind) for kind in kinds.split(",")}
    filters = {name: text for name, text in filters.items() if text}
    rules = list(target.send_to_bucket("GET", "notification").xml())

    def overlaps(rule: ET.Element) -> bool:
        rule_filters = {
            condition.findtext("Name", "").lower(): condition.findtext("Value")
            for condition in rule.iter("FilterRule")
        }
        has_event = any(event.text in events for event in rule.iter("Event"))
        return rule.findtext("Queue") == arn and rule_filters == filters and has_event

    if not any(map(overlaps, rules)):
        key = "".join(
            _wrap("FilterRule", element("Name", name) + element("Value", text))
            for name, text in filters.items()
        )
        rule = element("Queue", arn) + "".join(element("Event", event) for event in sorted(events))
        rule += _wrap("Filter", _wrap("S3Key", key))
        _put_rules(target, "notification", rules, _wrap("QueueConfiguration", rule))
    elif not ignore_existing:
        raise McError("the bucket has such a rule already: give --ignore-existing")
    say(f"Successfully added {arn}", arn=arn)


def _is_known(target: ServerLocation) -> bool:
    try:
        target.send_to_bucket("HEAD")
    except McError as error:
        if error.code.startswith("HTTP 4"):
            return False
        raise
    return True


def _list_first_versions(target: ServerLocation) -> list[tuple[str, str]]:
    page = target.send_to_bucket("GET", query={"versions": "", "encoding-type": "url"}).xml()
    return [
        (unquote_plus(version.findtext("Key", "")), version.findtext("VersionId", "null"))
        for version in page.iterfind("*[Key]")
    ]


def _read_policy(target: ServerLocation) -> Any:
    return json.loads(
        target.send_to_bucket("GET", "policy", accept="NoSuchBucketPolicy").body or "{}"
    )


def _say_mode(target: ServerLocation, verb: str, policy: Any) -> None:
    mode = find_anonymous_mode(policy, target.bucket, target.key)
    say(
        f"Access permission for `{target.text}` {verb} `{mode}`",
        bucket=target.text,
        permission=mode,
    )


def _set_versioning(target: ServerLocation, status: str) -> None:
    body = document("VersioningConfiguration", element("Status", status))
    target.send_to_bucket("PUT", "versioning", body=body)


def _say_versioning(target: ServerLocation, status: str) -> None:
    state = f"versioning is {status.lower()}" if status else "is un-versioned"
    say(f"{target.text} {state}", url=target.text, versioning={"status": status})


def _put_rules(
    target: ServerLocation, setting: str, kept: Sequence[ET.Element], added: str
) -> None:
    rules = "".join(ET.tostring(rule, "unicode") for rule in kept) + added
    target.send_to_bucket("PUT", setting, body=document(f"{setting.title()}Configuration", rules))


def _wrap(name: str, children: str) -> str:
    return f"<{name}>{children}</{name}>" if children else ""
