"""The commands `mc admin user svcacct` and `mc admin accesskey`, which are two names for the same access keys."""

import json
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, BinaryIO

import click

from cli.mc.client import McClient, alias_argument
from cli.mc.session import McError, also_named, command_name, say, say_note
from cluster.state.input_files import read_json_text

MC_SVCACCT = click.Group("svcacct", help="Manage access keys.")
_key = click.argument("key")
_SECONDS = {"d": 86400, "h": 3600, "m": 60, "s": 1}


def _key_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in (
        click.option("--secret-key", default=""),
        click.option(
            "--policy", type=click.File("rb"), help="A file with a policy that narrows the key."
        ),
        click.option("--expiry", help="A date or a time, such as 2030-01-31T12:00:00Z."),
        click.option("--expiry-duration", help="Such as 24h."),
        click.option("--name", "--description", "--comment", "label", help="It is not stored."),
    ):
        command = option(command)
    return command


@also_named(MC_SVCACCT, "create")
@MC_SVCACCT.command("add")
@alias_argument
@click.argument("user", default="")
@click.option("--access-key", default="")
@_key_options
def _add(alias: McClient, user: str, access_key: str, **options: Any) -> None:
    """Create an access key, by default a random one of the caller's."""
    new = {"targetUser": user, "accessKey": access_key} | _read_options(**options)
    answer = alias.admin("PUT add-service-account", new, encrypts=True, decrypts=True)
    credentials = answer["credentials"]
    say(
        f"Access Key: {credentials['accessKey']}",
        f"Secret Key: {credentials['secretKey']}",
        f"Expiration: {_expiry_of(credentials)}",
        **credentials,
        accountStatus="enabled",
    )


@MC_SVCACCT.command("edit")
@alias_argument
@_key
@_key_options
def _edit(alias: McClient, key: str, **options: Any) -> None:
    """Change an access key."""
    # The fields have a prefix here, as in "newSecretKey".
    change = {
        f"new{name[0].upper()}{name[1:]}": value for name, value in _read_options(**options).items()
    }
    alias.admin("POST update-service-account", change, encrypts=True, accessKey=key)
    say(f"Edited service account `{key}` successfully.", accessKey=key)


@also_named(MC_SVCACCT, "disable")
@MC_SVCACCT.command("enable")
@alias_argument
@_key
def _switch(alias: McClient, key: str) -> None:
    """Enable or disable an access key."""
    change = {"newStatus": "on" if command_name() == "enable" else "off"}
    alias.admin("POST update-service-account", change, encrypts=True, accessKey=key)
    say(f"{command_name().title()}d service account `{key}` successfully.", accessKey=key)


@MC_SVCACCT.command("rm")
@alias_argument
@_key
def _remove(alias: McClient, key: str) -> None:
    """Remove an access key."""
    alias.admin("DELETE delete-service-account", accessKey=key)
    say(f"Removed service account `{key}` successfully.", accessKey=key)


@MC_SVCACCT.command("info")
@alias_argument
@_key
def _describe(alias: McClient, key: str) -> None:
    """Describe an access key."""
    description = alias.admin("GET info-service-account", decrypts=True, accessKey=key)
    description["accessKey"] = key
    policy = "implied" if description["impliedPolicy"] else "embedded"
    say(
        f"AccessKey: {key}",
        f"ParentUser: {description['parentUser']}",
        f"Status: {description['accountStatus']}",
        f"Policy: {policy}",
        f"Expiration: {_expiry_of(description)}",
        **description,
    )


@MC_SVCACCT.command("ls")
@alias_argument
@click.argument("user", default="")
def _list(alias: McClient, user: str) -> None:
    """List the access keys of a user, by default of the caller."""
    query: dict[str, Any] = {"user": user} if user else {}
    listing = alias.admin("GET list-service-accounts", decrypts=True, **query)
    for account in listing["accounts"] or ():
        say(f"{account['accessKey']:20} | {_expiry_of(account)}", **account)


def _read_options(
    secret_key: str,
    policy: BinaryIO | None,
    expiry: str | None,
    expiry_duration: str | None,
    label: str | None,
) -> dict[str, object]:
    """Returns the fields of MinIO's admin API for the options of a key. Raises McError."""
    if label:
        say_note("storectl does not store the name or the description of a key")
    if expiry and expiry_duration:
        raise McError("give --expiry or --expiry-duration, not both")
    fields: dict[str, object] = {"secretKey": secret_key}
    try:
        if policy:
            document = json.loads(read_json_text(policy))
            fields["policy"] = document
            # The server would take an empty policy for none, and give the key all rights of its user.
            if not (isinstance(document, dict) and document.get("Statement")):
                raise McError("the policy has no statement")
        if expiry:
            fields["expiration"] = datetime.fromisoformat(expiry).astimezone(UTC).isoformat()
        if expiry_duration:
            expires_at = datetime.now(UTC) + _parse_duration(expiry_duration)
            fields["expiration"] = expires_at.isoformat()
    except (ValueError, OverflowError) as error:
        raise McError(f"the policy or the expiry is invalid: {error}") from error
    return fields


def _parse_duration(text: str) -> timedelta:
    if not re.fullmatch(r"(\d+[dhms])+", text):
        raise McError("--expiry-duration must be a duration such as 24h or 1h30m")
    return timedelta(
        seconds=sum(int(count) * _SECONDS[unit] for count, unit in re.findall(r"(\d+)(.)", text))
    )


def _expiry_of(key: Mapping[str, Any]) -> str:
    text = key.get("expiration") or ""
    return text if text > "1971" else "no-expiry"  # the API has the year 1970 for "never"
