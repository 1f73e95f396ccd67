"""`storectl user`, `storectl key`, `storectl policy`."""

import json
import sys
from pathlib import Path
from typing import IO

import click

from cli import exits
from cli.asking import ask, show, tell
from cli.commands.quota_options import quota_options, set_quota
from cli.exits import fail
from cli.options import JSON, STATE
from cli.output import render


@click.group()
def user() -> None:
    """Manage users, who may have access keys."""


@user.command("add")
@click.argument("name")
@click.option("--policy", "policies", multiple=True, help="Attach this policy. May be repeated.")
@click.option("--account", "owner", default="", help="The account of the user (default: root).")
@STATE
def user_add(name: str, policies: tuple[str, ...], owner: str, state: Path | None) -> None:
    """Create a user. Without a policy it may do nothing."""
    tell(state, "/user/add", user=name, policies=",".join(policies), account=owner)
    print(f"user {name} added")


@user.command("list")
@STATE
@JSON
def user_list(*, state: Path | None, as_json: bool) -> None:
    """List all users with their policies."""
    show(ask(state, "/users"), render.users, as_json=as_json)


@user.command("disable")
@click.argument("name")
@STATE
def user_disable(name: str, state: Path | None) -> None:
    """Disable a user: all nodes refuse its keys within 2 s."""
    tell(state, "/user/disable", user=name)
    print(f"user {name} disabled")


@user.command("enable")
@click.argument("name")
@STATE
def user_enable(name: str, state: Path | None) -> None:
    """Accept a user's keys again."""
    tell(state, "/user/enable", user=name)
    print(f"user {name} enabled")


@user.command("remove")
@click.argument("name")
@STATE
def user_remove(name: str, state: Path | None) -> None:
    """Remove a user and all its keys. Its buckets and objects stay."""
    tell(state, "/user/remove", user=name)
    print(f"user {name} removed, with its keys")


@user.command("quota")
@click.argument("name")
@quota_options
@STATE
def user_quota(
    *, name: str, size: int, objects: int | None, is_free: bool, state: Path | None
) -> None:
    """Limit what all buckets may hold together that a user has created."""
    set_quota("user", name, size, objects, is_free=is_free, state=state)


@user.command("attach")
@click.argument("name")
@click.argument("policy")
@STATE
def user_attach(name: str, policy: str, state: Path | None) -> None:
    """Give a user a policy."""
    tell(state, "/user/attach", user=name, policy=policy)
    print(f"policy {policy} attached to user {name}")


@user.command("detach")
@click.argument("name")
@click.argument("policy")
@STATE
def user_detach(name: str, policy: str, state: Path | None) -> None:
    """Take a policy from a user."""
    tell(state, "/user/detach", user=name, policy=policy)
    print(f"policy {policy} detached from user {name}")


@click.group()
def key() -> None:
    """Manage the access keys of users."""


@key.command("create")
@click.argument("name", metavar="USER")
@STATE
@JSON
def key_create(*, name: str, state: Path | None, as_json: bool) -> None:
    """Create an access key. Its secret is shown now and never again."""
    show(tell(state, "/key/create", user=name), render.new_key, as_json=as_json)


@key.command("list")
@STATE
@JSON
def key_list(*, state: Path | None, as_json: bool) -> None:
    """List all access keys with their users, without the root key."""
    show(ask(state, "/keys"), render.keys, as_json=as_json)


@key.command("rotate")
@click.argument("access_key", required=False)
@click.option("--root", is_flag=True, help="The root key pair, instead of a user's key.")
@STATE
@JSON
def key_rotate(*, access_key: str | None, root: bool, state: Path | None, as_json: bool) -> None:
    """Give an access key a new secret, or the cluster a new root key pair.

    All nodes refuse the old one within 2 s.
    """
    if root == (access_key is not None):
        fail("name an access key, or --root", exits.USAGE)
    if not root:
        show(tell(state, "/key/rotate", key=access_key or ""), render.new_key, as_json=as_json)
        return
    pair = tell(state, "/key/rotate-root")
    show(pair, render.new_root_key, as_json=as_json)
    if pair["was_given"]:
        print(
            "storectl: warning: this node was started with STORECTL_ROOT_ACCESS_KEY and STORECTL_ROOT_SECRET_KEY: "
            "change them there, or leave them out, or the next start is refused",
            file=sys.stderr,
        )


@key.command("disable")
@click.argument("access_key")
@STATE
def key_disable(access_key: str, state: Path | None) -> None:
    """Disable an access key: all nodes refuse it within 2 s."""
    tell(state, "/key/disable", key=access_key)
    print(f"key {access_key} disabled")


@key.command("enable")
@click.argument("access_key")
@STATE
def key_enable(access_key: str, state: Path | None) -> None:
    """Accept an access key again."""
    tell(state, "/key/enable", key=access_key)
    print(f"key {access_key} enabled")


@key.command("remove")
@click.argument("access_key")
@STATE
def key_remove(access_key: str, state: Path | None) -> None:
    """Remove an access key for good."""
    tell(state, "/key/remove", key=access_key)
    print(f"key {access_key} removed")


@click.group()
def policy() -> None:
    """Manage policies, which say what users may do."""


@policy.command("set")
@click.argument("name")
@click.argument("file", type=click.File(encoding="utf-8"))
@STATE
def policy_set(name: str, file: IO[str], state: Path | None) -> None:
    """Write or replace a policy from a JSON file (- is standard input)."""
    try:
        document = file.read()
    except UnicodeDecodeError:
        fail(f"{file.name} is not UTF-8", exits.CONFIG)
    done = tell(state, "/policy/set", policy=name, document=document)
    print(f"policy {name} set")
    for action in done["without_effect"]:
        print(f"storectl: warning: {action} names no action of this version", file=sys.stderr)


@policy.command("list")
@STATE
@JSON
def policy_list(*, state: Path | None, as_json: bool) -> None:
    """List all policies, including the built-in ones."""
    show(ask(state, "/policies"), render.policies, as_json=as_json)


@policy.command("show")
@click.argument("name")
@STATE
def policy_show(name: str, state: Path | None) -> None:
    """Print the document of a policy."""
    print(json.dumps(json.loads(ask(state, "/policy", policy=name)["document"]), indent=2))


@policy.command("remove")
@click.argument("name")
@STATE
def policy_remove(name: str, state: Path | None) -> None:
    """Remove a policy that no user has."""
    tell(state, "/policy/remove", policy=name)
    print(f"policy {name} removed")
