"""The storectl command line."""

import copy
import functools
import importlib
import sys
from collections.abc import Iterator, Mapping
lazy from importlib.metadata import entry_points

import click

from cli.exits import CONFIG, FAILED, fail
from cli.output.text import escaped
from cli.target import remote_options
from cluster.base.version import __version__
from storectl._private import describe_load_error

# The module and the name of each group of commands.
_GROUPS = {
    "access-log": ("cli.commands.data.access_log", "access_log"),
    "account": ("cli.commands.data.buckets", "account"),
    "apply": ("cli.commands.declared", "apply_command"),
    "bucket": ("cli.commands.data.buckets", "bucket"),
    "chaos": ("cli.chaos.commands", "chaos"),
    "cluster": (__name__, "cluster_group"),
    "completion": ("cli.commands.remote", "completion"),
    "config": ("cli.commands.config", "config_group"),
    "doctor": ("cli.commands.observe.doctor", "doctor"),
    "drive": ("cli.commands.drives", "drive"),
    "encryption-key": ("cli.commands.access", "encryption_key"),
    "export": ("cli.commands.declared", "export_command"),
    "group": ("cli.commands.groups", "group"),
    "heal": ("cli.commands.healing", "heal"),
    "key": ("cli.commands.access", "key"),
    "layout": ("cli.commands.layout", "layout"),
    "ldap": ("cli.commands.ldap", "ldap"),
    "migrate": ("cli.migrate_command", "migrate_command"),
    "restore": ("cli.restore_command", "restore_command"),
    "minio": ("cli.minio.command", "minio"),
    "node": (__name__, "node"),
    "object": ("cli.commands.status", "object_group"),
    "oidc": ("cli.commands.sessions", "oidc"),
    "policy": ("cli.commands.access", "policy"),
    "profile": ("cli.commands.remote", "profile"),
    "remote": ("cli.commands.data.remotes", "remote"),
    "replication": ("cli.commands.data.replication", "replication"),
    "role": ("cli.commands.roles", "role"),
    "salvage": ("cli.salvage.command", "salvage_command"),
    "scrub": ("cli.commands.scrub", "scrub"),
    "server": ("cli.minio.command", "server"),
    "share": ("cli.commands.data.share", "share"),
    "snapshot": ("cli.commands.data.snapshots", "snapshot"),
    "status": ("cli.commands.status", "cluster_status"),
    "target": ("cli.commands.data.targets", "target"),
    "tier": ("cli.commands.data.tiers", "tier"),
    "token": ("cli.commands.sessions", "token"),
    "top": ("cli.commands.observe.top", "top"),
    "trace": ("cli.commands.observe.trace", "trace"),
    "uploads": ("cli.commands.data.uploads", "uploads"),
    "user": ("cli.commands.access", "user"),
    "watch": ("cli.commands.observe.watch", "watch"),
    "website": ("cli.commands.data.website", "website"),
    "whoami": ("cli.commands.remote", "whoami"),
}
# The sections of the help. Commands that other packages add are listed last.
_SECTIONS = {
    "Start here": ("node", "cluster", "status", "bucket", "user", "key"),
    "Drives and health": ("drive", "layout", "heal", "scrub", "object", "salvage", "chaos"),
    "Access": ("account", "group", "role", "policy", "token", "oidc", "ldap", "encryption-key"),
    "Buckets and their data": (
        "snapshot",
        "share",
        "uploads",
        "website",
        "access-log",
        "target",
        "remote",
        "replication",
        "tier",
        "migrate",
        "restore",
    ),
    "Monitoring": ("doctor", "top", "trace", "watch"),
    "Configuration": ("config", "apply", "export", "profile", "whoami", "completion", "server"),
}
_CLUSTER_COMMANDS = {
    "backup": ("cli.commands.backup", "backup"),
    "fork": ("cli.commands.fork", "fork"),
    "new-authority": ("cli.commands.backup", "new_authority"),
    "promote": ("cli.commands.fork", "promote"),
    "recover": ("cli.commands.recovery", "recover"),
    "replace-key": ("cli.commands.backup", "replace_key"),
    "restore": ("cli.commands.backup", "restore"),
    "resume-gc": ("cli.commands.recovery", "resume_collection"),
    "rotate": ("cli.commands.rotation", "rotate"),
    "secrets": ("cli.commands.rotation", "secrets"),
    "serve-reads": ("cli.commands.recovery", "serve_reads"),
    "status": ("cli.commands.status", "cluster_status"),
    "upgrade": ("cli.commands.upgrade", "cluster_upgrade"),
}
_NODE_COMMANDS = {
    "accept-clock": ("cli.commands.nodes", "node_accept_clock"),
    "list": ("cli.commands.nodes", "node_list"),
    "maintenance": ("cli.commands.nodes", "node_maintenance"),
    "move-state": ("cli.commands.move_state", "node_move_state"),
    "ok-to-stop": ("cli.commands.nodes", "node_ok_to_stop"),
    "remove": ("cli.commands.nodes", "node_remove"),
    "remove-minio-files": ("cli.minio.volume_import.removal.command", "node_remove_minio_files"),
    "retire": ("cli.commands.nodes", "node_retire"),
    "revoke": ("cli.commands.nodes", "node_revoke"),
    "start": ("cli.commands.start", "node_start"),
    "temporary": ("cli.commands.start", "node_temporary"),
    "token": ("cli.commands.nodes", "node_token"),
}


class _Commands(Mapping[str, click.Command]):
    """Imports a command only when it is used, so that it starts quickly."""

    def __init__(
        self, locations: Mapping[str, tuple[str, str]], entry_point_group: str = ""
    ) -> None:
        """Installed packages may add commands by entry points in `entry_point_group`."""
        self._built_in = locations
        self._group = entry_point_group

    @functools.cached_property
    def _all(self) -> Mapping[str, tuple[str, str]]:
        added = {
            point.name: (point.module, point.attr) for point in entry_points(group=self._group)
        }
        return {**added, **self._built_in}

    def __getitem__(self, word: str) -> click.Command:
        module, name = self._built_in.get(word) or self._all[word]
        try:
            command: click.Command = getattr(importlib.import_module(module), name)
        except Exception as error:
            if word in self._built_in:
                raise
            return _broken_command(
                word,
                f"The extension's module {module} cannot be loaded: {describe_load_error(error)}",
            )
        _keep_summaries_whole(command)
        _accept_both_verbs(command)
        return command

    def __iter__(self) -> Iterator[str]:
        return iter(self._all)

    def __len__(self) -> int:
        return len(self._all)


def _keep_summaries_whole(command: click.Command) -> None:
    """Lets lists of commands wrap the first sentence of each help text, which click would cut off."""
    command.short_help = command.get_short_help_str(limit=sys.maxsize)
    if isinstance(command, click.Group) and not isinstance(command.commands, _Commands):
        for subcommand in command.commands.values():
            _keep_summaries_whole(subcommand)


def _accept_both_verbs(group: click.Command) -> None:
    """Lets `add` and `create` stand for each other. The help lists only the verb that the group defines."""
    if isinstance(group, click.Group) and not isinstance(group.commands, _Commands):
        for verb, synonym in ("add", "create"), ("create", "add"):
            if verb in group.commands and synonym not in group.commands:
                alias = copy.copy(group.commands[verb])
                alias.hidden = True
                group.add_command(alias, synonym)


class _Sections(click.Group):
    """A group whose help lists its commands by task."""

    def invoke(self, ctx: click.Context) -> object:
        """Runs a command, and reports an error of the operating system without a traceback."""
        try:
            return super().invoke(ctx)
        except click.exceptions.NoArgsIsHelpError:
            raise
        except click.UsageError as error:  # it may repeat an argument
            if error.message.isprintable():
                raise
            raise click.UsageError(escaped(error.format_message()), error.ctx) from error
        except BrokenPipeError:
            raise  # click ends quietly
        except OSError as error:
            fail(str(error), FAILED)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """See click.Group."""
        added = [name for name in self.list_commands(ctx) if name not in _GROUPS]
        width = max(map(len, self.commands))
        for title, names in (*_SECTIONS.items(), ("Other commands", added)):
            rows = []
            for name in names:
                command = self.commands[name]
                if not command.hidden:
                    rows.append((name.ljust(width), command.get_short_help_str()))
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


def _broken_command(word: str, problem: str) -> click.Command:
    """Returns a stand-in for the command of an extension, so that the help and the other commands still work."""
    return click.Command(word, help=problem, callback=lambda: fail(problem, CONFIG))


@click.group("cluster", commands=_Commands(_CLUSTER_COMMANDS))
def cluster_group() -> None:
    """Show the state of the cluster, back it up, restore or fork it, rotate its secrets, and finish an upgrade."""


@click.group(commands=_Commands(_NODE_COMMANDS))
def node() -> None:
    """Start, list, retire and remove nodes."""


@click.group(
    cls=_Sections,
    commands=_Commands(_GROUPS, "storectl.commands"),
    context_settings={"help_option_names": ["-h", "--help"]},
)
@remote_options(hidden=False)
@click.version_option(__version__)
def main() -> None:
    """An S3-compatible object store that runs as a cluster of equal peers.

    To try it, run `storectl node start DIR`.

    A command addresses the node that you are running on this machine. If there are several, name one with --state. Any
    node of a cluster can be addressed by --endpoint or --profile. An endpoint takes its credential from STORECTL_TOKEN,
    or from STORECTL_ACCESS_KEY and STORECTL_SECRET_KEY, or from the variables of the AWS CLI.

    Exit statuses: 0 success, 1 failure, 2 wrong command line, 3 a setting, directory, key or policy cannot be used,
    4 no node answers, 5 not found, 6 a quorum is lost or a required node is down, 7 access is denied.
    """


if __name__ == "__main__":
    main()
