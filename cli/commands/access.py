"""`storectl user`, `key`, `policy` and `encryption-key`: control who may access the store, and with which keys."""

import json
import sys
import time
from pathlib import Path
from typing import IO, get_args

import click

from cli import exits
from cli.client import call_node
from cli.commands.options import (
    JSON,
    STATE,
    TEXT_FILE,
    check_quota_options,
    duration_option,
    quota_options,
    read_json,
    read_secret,
)
from cli.exits import fail
from cli.output import access as output
from cli.output.console import paragraph, print_json, show, warn
from cli.output.text import format_time, print_line
from cluster.admin.api import iam as api, inline_policies as inline
from cluster.admin.api.buckets import SetUserQuota

_SECRET_FILE = click.option(
    "--secret-file",
    type=TEXT_FILE,
    help="Take the secret from this file, or from standard input (-).",
)
_EXPIRES = duration_option("--expires", "Let the key expire, such as after 12h or 90d.")
_KEY_POLICY = click.option(
    "--policy-file",
    type=TEXT_FILE,
    help="Narrow the user's permissions to what this policy allows.",
)


@click.group()
def user() -> None:
    """Manage users and their quotas."""


@user.command("add")
@click.argument("name")
@click.option("--policy", "policies", multiple=True, help="Attach this policy. May be repeated.")
@click.option("--account", "owner", default="", help="The account of the user (default: root).")
@STATE
def user_add(name: str, policies: tuple[str, ...], owner: str, state: Path | None) -> None:
    """Create a user. A user without a policy has no permissions."""
    call_node(state, api.AddUser(name, policies, owner))
    paragraph(f"user {name} added")


@user.command("list")
@STATE
@JSON
def user_list(*, state: Path | None, as_json: bool) -> None:
    """List all users with their policies."""
    show(call_node(state, api.ListUsers()), output.print_users, as_json=as_json)


@user.command("disable")
@click.argument("name")
@STATE
def user_disable(name: str, state: Path | None) -> None:
    """Disable a user. All nodes refuse its access keys and sessions within 2 seconds."""
    call_node(state, api.DisableUser(name))
    paragraph(f"user {name} disabled")


@user.command("enable")
@click.argument("name")
@STATE
def user_enable(name: str, state: Path | None) -> None:
    """Enable a user that was disabled."""
    call_node(state, api.EnableUser(name))
    paragraph(f"user {name} enabled")


@user.command("remove")
@click.argument("name")
@STATE
def user_remove(name: str, state: Path | None) -> None:
    """Remove a user and its access keys. Its buckets and objects are kept."""
    call_node(state, api.RemoveUser(name))
    paragraph(f"user {name} removed, with its keys")


@user.command("password")
@click.argument("name")
@click.option(
    "--password-file", type=TEXT_FILE, help="Take it from this file, or from standard input (-)."
)
@click.option("--none", "remove", is_flag=True, help="Remove the password.")
@STATE
def user_password(
    *, name: str, password_file: IO[bytes] | None, remove: bool, state: Path | None
) -> None:
    """Set the password with which a user signs in to the console. The user's sign-ins end."""
    if remove and password_file is not None:
        fail("give --password-file or --none, but not both", exits.USAGE)
    if remove:
        password = None
    elif password_file is not None:
        password = read_secret(password_file)
    elif sys.stdin.isatty():
        password = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
    else:
        fail("there is no terminal to prompt for the password: use --password-file", exits.USAGE)
    call_node(state, api.SetPassword(name, password))
    paragraph(f"user {name} has {'no' if remove else 'a new'} password")


@user.command("quota")
@click.argument("name")
@quota_options
@STATE
def user_quota(
    *, name: str, size: int, objects: int | None, unlimited: bool, state: Path | None
) -> None:
    """Limit the total size of the buckets that a user has created."""
    limits = check_quota_options(size, objects, unlimited=unlimited)
    call_node(state, SetUserQuota(name, *limits))
    paragraph(f"user {name} has {'no quota' if unlimited else 'a quota'} now")


@user.command("attach")
@click.argument("name")
@click.argument("policy")
@STATE
def user_attach(name: str, policy: str, state: Path | None) -> None:
    """Attach a policy to a user."""
    call_node(state, api.AttachPolicy(name, policy))
    paragraph(f"policy {policy} attached to user {name}")


@user.command("detach")
@click.argument("name")
@click.argument("policy")
@STATE
def user_detach(name: str, policy: str, state: Path | None) -> None:
    """Detach a policy from a user."""
    call_node(state, api.DetachPolicy(name, policy))
    paragraph(f"policy {policy} detached from user {name}")


@click.group()
def key() -> None:
    """Manage the access keys of users."""


@key.command("create")
@click.argument("name", metavar="USER")
@click.option("--access-key", default="", metavar="ID", help="Use this id instead of a random one.")
@_SECRET_FILE
@_EXPIRES
@_KEY_POLICY
@STATE
@JSON
def key_create(
    *,
    name: str,
    access_key: str,
    secret_file: IO[bytes] | None,
    expires: int | None,
    policy_file: IO[bytes] | None,
    state: Path | None,
    as_json: bool,
) -> None:
    """Create an access key. A random secret is shown only once, and a given one never."""
    secret = read_secret(secret_file)
    request = api.CreateAccessKey(
        name, access_key, secret, _expiry(expires), read_json(policy_file)
    )
    _show_key(call_node(state, request), is_given=bool(secret), as_json=as_json)


@key.command("limit")
@click.argument("access_key")
@_EXPIRES
@_KEY_POLICY
@click.option("--none", "unlimited", is_flag=True, help="Remove the expiry and the policy.")
@STATE
def key_limit(
    *,
    access_key: str,
    expires: int | None,
    policy_file: IO[bytes] | None,
    unlimited: bool,
    state: Path | None,
) -> None:
    """Change the expiry or the policy of an access key. What is not given stays as it is."""
    has_limit = expires is not None or policy_file is not None
    if unlimited == has_limit:
        fail("give --expires, --policy-file or both, or --none to remove them", exits.USAGE)
    expires_ms = _expiry(expires)
    document = read_json(policy_file)
    if not unlimited:
        for old in call_node(state, api.ListAccessKeys()):
            if old.access_key == access_key:
                expires_ms = expires_ms or old.expires_ms
                document = document or old.policy or ""
    call_node(state, api.LimitAccessKey(access_key, expires_ms, document))
    paragraph(f"key {access_key} has {'no' if unlimited else 'new'} limits")


def _expiry(seconds: int | None) -> int | None:
    return None if seconds is None else int((time.time() + seconds) * 1000)  # noqa: TID251


def _show_key(pair: api.NewKeyPair, *, is_given: bool, as_json: bool) -> None:
    if not is_given:
        show(pair, output.print_key_pair, as_json=as_json)
    elif as_json:
        print_line(json.dumps({"access_key": pair.access_key}))
    else:
        paragraph(f"key {pair.access_key} has the given secret")


@key.command("list")
@STATE
@JSON
def key_list(*, state: Path | None, as_json: bool) -> None:
    """List the access keys of all users. The root key is not listed."""
    show(call_node(state, api.ListAccessKeys()), output.print_keys, as_json=as_json)


@key.command("rotate")
@click.argument("access_key", required=False)
@click.option("--root", is_flag=True, help="Rotate the root key pair instead of a user's key.")
@click.option(
    "--configured",
    is_flag=True,
    help="With --root, use the pair that the node was started with instead of a random one.",
)
@_SECRET_FILE
@STATE
@JSON
def key_rotate(
    *,
    access_key: str | None,
    root: bool,
    configured: bool,
    secret_file: IO[bytes] | None,
    state: Path | None,
    as_json: bool,
) -> None:
    """Give an access key a new secret, or the cluster a new root key pair.

    All nodes refuse the old secret within 2 seconds.
    """
    if root == (access_key is not None):
        fail("name an access key, or give --root", exits.USAGE)
    if configured and not root:
        fail("--configured needs --root", exits.USAGE)
    if not root:
        secret = read_secret(secret_file)
        rotated = call_node(state, api.RotateAccessKey(access_key or "", secret))
        _show_key(rotated, is_given=bool(secret), as_json=as_json)
        return
    if secret_file is not None:
        fail("a new root key pair is random or --configured: leave out --secret-file", exits.USAGE)
    if configured:
        pair = call_node(state, api.RotateRootKey(configured=True))
        text = f"the configured root key pair, with the access key {pair.access_key}, is in force"
        show({"access_key": pair.access_key}, lambda _: paragraph(text), as_json=as_json)
        return
    pair = call_node(state, api.RotateRootKey())
    show(pair, output.print_key_pair, as_json=as_json)
    if pair.was_given:
        warn(
            "this node was started with STORECTL_ROOT_ACCESS_KEY and STORECTL_ROOT_SECRET_KEY, or with MinIO's "
            "variables for them: update or unset them, or its next start will ignore them or be refused"
        )


@key.command("disable")
@click.argument("access_key")
@STATE
def key_disable(access_key: str, state: Path | None) -> None:
    """Disable an access key. All nodes refuse it within 2 seconds."""
    call_node(state, api.DisableAccessKey(access_key))
    paragraph(f"key {access_key} disabled")


@key.command("enable")
@click.argument("access_key")
@STATE
def key_enable(access_key: str, state: Path | None) -> None:
    """Enable an access key that was disabled."""
    call_node(state, api.EnableAccessKey(access_key))
    paragraph(f"key {access_key} enabled")


@key.command("remove")
@click.argument("access_key")
@STATE
def key_remove(access_key: str, state: Path | None) -> None:
    """Remove an access key permanently."""
    call_node(state, api.RemoveAccessKey(access_key))
    paragraph(f"key {access_key} removed")


_Holder = tuple[inline.HolderKind, str] | None
_INLINE = click.option(
    "--inline",
    "holder",
    type=(click.Choice(get_args(inline.HolderKind)), str),
    metavar="user|group|role NAME",
    help="The policy is part of this user, group or role.",
)


@click.group()
def policy() -> None:
    """Manage the IAM policies of users, groups and roles."""


@policy.command("set")
@click.argument("name")
@click.argument("file", type=TEXT_FILE)
@_INLINE
@STATE
def policy_set(name: str, file: IO[bytes], holder: _Holder, state: Path | None) -> None:
    """Create or replace a policy from a JSON file, or from standard input (-)."""
    text = read_json(file)
    done = call_node(
        state, inline.SetInlinePolicy(*holder, name, text) if holder else api.SetPolicy(name, text)
    )
    paragraph(f"policy {name} set")
    for action in done.without_effect:
        warn(f"{action} names no action of this version")


@policy.command("list")
@STATE
@JSON
def policy_list(*, state: Path | None, as_json: bool) -> None:
    """List all policies, including the built-in ones."""
    show(call_node(state, api.ListPolicies()), output.print_policies, as_json=as_json)


@policy.command("show")
@click.argument("name")
@_INLINE
@STATE
def policy_show(name: str, holder: _Holder, state: Path | None) -> None:
    """Print the document of a policy."""
    request = inline.GetInlinePolicy(*holder, name) if holder else api.GetPolicy(name)
    print_json(json.loads(call_node(state, request).document))


@policy.command("remove")
@click.argument("name")
@_INLINE
@STATE
def policy_remove(name: str, holder: _Holder, state: Path | None) -> None:
    """Remove a policy that is not attached to any user, group, role or provider."""
    call_node(state, inline.RemoveInlinePolicy(*holder, name) if holder else api.RemovePolicy(name))
    paragraph(f"policy {name} removed")


@click.group("encryption-key")
def encryption_key() -> None:
    """Manage the named keys that encrypt objects (SSE-KMS)."""


@encryption_key.command("create")
@click.argument("name")
@STATE
def encryption_key_create(name: str, state: Path | None) -> None:
    """Create an encryption key. Clients use its name as the KMS key id."""
    call_node(state, api.CreateEncryptionKey(name))
    paragraph(f"encryption key {name} created")


@encryption_key.command("list")
@STATE
@JSON
def encryption_key_list(*, state: Path | None, as_json: bool) -> None:
    """List all encryption keys."""
    show(call_node(state, api.ListEncryptionKeys()), output.print_encryption_keys, as_json=as_json)


@encryption_key.command("rotate")
@click.argument("name")
@STATE
def encryption_key_rotate(name: str, state: Path | None) -> None:
    """Give a key a new secret for new objects. Existing objects stay readable."""
    call_node(state, api.RotateEncryptionKey(name))
    paragraph(f"encryption key {name} rotated")


@encryption_key.command("disable")
@click.argument("name")
@STATE
def encryption_key_disable(name: str, state: Path | None) -> None:
    """Disable a key. Within 2 seconds, its objects can be neither read nor written."""
    call_node(state, api.DisableEncryptionKey(name))
    paragraph(f"encryption key {name} disabled")


@encryption_key.command("schedule-deletion")
@click.argument("name")
@click.option(
    "--days", default=30, show_default=True, help="The waiting period, from 7 to 30 days."
)
@STATE
def encryption_key_schedule_deletion(name: str, days: int, state: Path | None) -> None:
    """Disable a key now, and delete it after a waiting period. Its objects can then never be read again."""
    delete_ms = call_node(state, api.ScheduleEncryptionKeyDeletion(name, days))
    paragraph(
        f"encryption key {name} is disabled, and will be deleted at {format_time(delete_ms)} UTC"
    )


@encryption_key.command("cancel-deletion")
@click.argument("name")
@STATE
def encryption_key_cancel_deletion(name: str, state: Path | None) -> None:
    """Keep a key whose deletion is scheduled. It stays disabled until you enable it."""
    call_node(state, api.CancelEncryptionKeyDeletion(name))
    paragraph(f"encryption key {name} will not be deleted")


@encryption_key.command("enable")
@click.argument("name")
@STATE
def encryption_key_enable(name: str, state: Path | None) -> None:
    """Enable a key that was disabled."""
    call_node(state, api.EnableEncryptionKey(name))
    paragraph(f"encryption key {name} enabled")
