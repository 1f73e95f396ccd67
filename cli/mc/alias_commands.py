"""The commands `mc alias`."""

import re

import click

from cli.mc.aliases import McAlias, read_aliases, require_alias, write_aliases
from cli.mc.client import McClient
from cli.mc.session import McError, given_or_read, say

_alias = click.Group("alias", help="Name servers and their keys.")
MC_ALIAS_COMMANDS = click.Group(commands=[_alias])
_SIGNATURES = click.Choice(["s3v4"], case_sensitive=False)


@_alias.command("set")
@click.argument("name")
@click.argument("url")
@click.argument("access_key", required=False)
@click.argument("secret_key", required=False)
@click.argument("signature", required=False, type=_SIGNATURES)
@click.option("--api", type=_SIGNATURES, help="Do not ask the server whether it accepts the keys.")
@click.option("--path", "--lookup", type=click.Choice(["auto", "on", "path"]), expose_value=False)
def _set(
    name: str,
    url: str,
    access_key: str | None,
    secret_key: str | None,
    signature: str | None,
    api: str | None,
) -> None:
    """Store an alias, if the server answers and accepts the keys."""
    name = name.rstrip("/")
    if not re.fullmatch(r"[A-Za-z][\w-]*", name):
        raise McError("an alias begins with a letter, and has only letters, digits, - and _")
    if not re.fullmatch(r"https?://[^@/]+/?", url):
        raise McError("the URL must have the form http://HOST:PORT or https://HOST:PORT")
    keys = given_or_read(access_key, "Access key"), given_or_read(secret_key, "Secret key")
    alias = McAlias(url.rstrip("/"), *keys)
    if alias.access_key and not (api or signature):
        McClient(alias).send("GET", accept="AccessDenied")
    write_aliases(read_aliases() | {name: alias})
    say(f"Added `{name}` successfully.", alias=name, URL=url)


@_alias.command("ls")
@click.argument("name", required=False)
def _list(name: str | None) -> None:
    """Show aliases, without their secret keys."""
    aliases = {name: require_alias(name)} if name else read_aliases()
    for alias_name, alias in aliases.items():
        lines = alias_name, f"  URL       : {alias.url}", f"  AccessKey : {alias.access_key}"
        say(*lines, alias=alias_name, URL=alias.url, accessKey=alias.access_key)


@_alias.command("rm")
@click.argument("name")
def _remove(name: str) -> None:
    """Remove an alias."""
    require_alias(name)
    write_aliases(
        {alias_name: alias for alias_name, alias in read_aliases().items() if alias_name != name}
    )
    say(f"Removed `{name}` successfully.", alias=name)
