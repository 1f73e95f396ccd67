"""The commands `storectl apply` and `storectl export`."""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path

import click

from cli import exits
from cli.client import describe_silence, exit_status_of
from cli.commands.options import JSON, STATE, YES, confirm
from cli.exits import fail
from cli.output.console import print_json
from cli.output.text import escaped, plural, print_line
from cli.s3_client import S3Refusal
from cluster.admin.api.base import AdminError
from cluster.base.errors import ConfigError
lazy from cli.declared.files import read_declaration
lazy from cli.declared.model import Declaration
lazy from cli.declared.planning import export_declaration, fill_plan
lazy from cli.declared.recording import must_record, record_applied
lazy from cli.declared.steps import DeclarationPlan, PlanStep
lazy from cli.declared.yaml_text import format_yaml

_COLOURS = {"+": "green", "-": "red", "!": "yellow"}
_EXPORT_HEADER = """\
# This is not a full backup of the configuration. It omits ACLs, admin tokens, the material of encryption keys, and
# the settings of nodes.
# Secrets are not exported. To create a key in another store, give it `secret: {env: NAME}` or `secret: {file: PATH}`.
# The same holds for the `password` of a user, the `client_secret` of a provider, the `secret_key` of a remote, and the
# `token` and `signing_secret` of a target. The URLs of targets lack their queries.
"""


@click.command("apply")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option(
    "--dry-run", "is_dry_run", is_flag=True, help="Show the changes, and do not make them."
)
@click.option(
    "--prune",
    "prunes",
    is_flag=True,
    help="Delete what a section of FILE does not list. A bucket is deleted only if it is empty.",
)
@YES
@JSON
@STATE
def apply_command(
    file: Path, is_dry_run: bool, prunes: bool, yes: bool, as_json: bool, state: Path | None
) -> None:
    """Bring buckets, users, groups, keys, policies and quotas to what a YAML file declares.

    It shows the differences, and then makes the changes. What FILE does not mention stays as it is, and a second run
    changes nothing. `storectl export` writes such a file.
    """
    with exit_on_refusal(state):
        declaration = read_declaration(file)
        if declaration == Declaration():
            fail(f"{file} declares nothing; `storectl export` writes an example", exits.USAGE)
        plan = DeclarationPlan(state, file.parent, prunes, os.environ)
        fill_plan(plan, declaration)
    steps = plan.steps
    if as_json:
        fields = ("verb", "subject", "details")
        print_json([{name: getattr(step, name) for name in fields} for step in steps])
    else:
        _print_steps(steps)
    if not is_dry_run:
        if any(step.needs_consent for step in steps):
            confirm(yes=yes)
        _carry_out(plan)
    if not as_json:
        outcome = "to make" if is_dry_run else "made"
        print_line(f"{plural(len(steps), 'change')} {outcome}" if steps else "nothing to change")


@click.command("export")
@STATE
def export_command(state: Path | None) -> None:
    """Print the buckets, users, groups, keys, policies and quotas as a file for `storectl apply`, without secrets.

    This is not a full backup of the configuration. It includes remotes, tiers and notification targets, but omits ACLs,
    admin tokens, the material of encryption keys, and the settings of nodes.
    """
    with exit_on_refusal(state):
        declaration = export_declaration(state)
    sys.stdout.write(_EXPORT_HEADER + format_yaml(declaration))


def _carry_out(plan: DeclarationPlan) -> None:
    """Takes the steps, and records those that have succeeded in the ledger of `apply.file`, if the store has one."""
    state = plan.state
    steps = plan.steps
    with exit_on_refusal(state):
        has_ledger = must_record(state)
    done = 0
    try:
        for step in steps:
            advice = f". Changes made: {done} of {len(steps)}. Correct the cause, and run the command again."
            with exit_on_refusal(state, f"{step.subject}: ", advice):
                step.run()
            done += 1
    finally:
        if has_ledger:
            with exit_on_refusal(
                state, "the changes are not recorded: ", ". Run the command again."
            ):
                record_applied(plan, done)


def _print_steps(steps: Sequence[PlanStep]) -> None:
    """Prints consecutive steps on one subject under one heading, which has the verb of the first."""
    for subject, group in groupby(steps, key=lambda step: step.subject):
        of_subject = list(group)
        click.secho(escaped(f"{of_subject[0].verb} {subject}"), bold=True)
        for step in of_subject:
            for line in step.details:
                click.secho(f"    {escaped(line)}", fg=_COLOURS.get(line[0]))


@contextmanager
def exit_on_refusal(state: Path | None, before: str = "", after: str = "") -> Iterator[None]:
    """Ends the command if a declaration is invalid or a request fails. The texts surround the message."""
    try:
        yield
    except ConfigError as error:
        fail(f"{before}{error}{after}", exits.CONFIG)
    except (AdminError, S3Refusal) as error:
        fail(f"{before}{error}{after}", exit_status_of(error.status))
    except OSError as error:
        fail(f"{describe_silence(state, error)}{after}", exits.UNREACHABLE)
