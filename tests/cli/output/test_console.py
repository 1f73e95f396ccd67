"""Output fits a terminal of 80 columns, is complete in a pipe, and never interprets the text of others."""

import re

import pytest
import yaml
from click.testing import CliRunner

from cli.declared.yaml_text import format_yaml
from cli.exits import fail
from cli.main import main
from cli.output import console
from cli.output.console import WorkLeft, follow_progress, paragraph, short_id, table
from cli.output.text import escaped
from tests.cli.output.terminal import on_terminal

ID = "0123456789abcdef" * 2
PATH = "/srv/" + "a-long-name/" * 8 + "drive1"
HOSTILE = "[bold]a[/nothing] :smile: \x1b[2J"


def print_sample():
    rows = [(short_id(ID), "active", PATH), (short_id(ID), "x", "/b")]
    table(("drive", "state", "path"), rows)
    table(("name", "meaning"), [("one", "word " * 30)])
    paragraph("word " * 30, label="warning: ", colour="yellow")


def test_a_terminal_of_80_columns_shows_everything(monkeypatch):
    lines = on_terminal(monkeypatch, print_sample)
    assert max(map(len, lines)) <= 80
    assert lines[1].startswith("01234567  active  /srv/")
    assert PATH in "".join(line.strip() for line in lines)
    assert "01234567  x       /b" in lines
    assert " ".join(lines).count("word") == 60


def test_in_a_pipe_nothing_is_wrapped_or_coloured(capsys, monkeypatch):
    monkeypatch.setenv("FORCE_COLOR", "1")
    print_sample()
    lines = capsys.readouterr().out.splitlines()
    assert lines[1] == f"01234567  active  {PATH}"
    assert len(lines) == 6


def test_text_is_read_neither_as_markup_nor_as_control_sequences(monkeypatch):
    monkeypatch.setattr(console, "_POLL_SECONDS", 0)
    steps = [None, WorkLeft(HOSTILE, 1)]
    for work in (
        lambda: paragraph(HOSTILE),
        lambda: table((HOSTILE, "b"), []),
        lambda: table(("a", "b"), [(HOSTILE, "")]),
        lambda: follow_progress(steps.pop, "", quiet=False),
    ):
        shown = "".join(on_terminal(monkeypatch, work))
        assert escaped(HOSTILE) in shown
        assert "\x1b[2J" not in shown


def test_control_characters_are_escaped():
    assert escaped("a\x1b[2Jb\n\u202ec") == r"a\x1b[2Jb\n\u202ec"
    assert escaped("größer 東京") == "größer 東京"


@pytest.mark.parametrize("quiet", [False, True])
def test_progress_in_a_pipe_is_plain_lines_with_an_estimate(capsys, monkeypatch, quiet):
    monkeypatch.setattr(console, "_POLL_SECONDS", 0.001)
    monkeypatch.setattr(console, "_LINE_SECONDS", 0)
    steps = [WorkLeft("copying"), *(WorkLeft(f"{n} to go", n) for n in (40, 50, 30, 20)), None]
    assert follow_progress(iter(steps).__next__, "all is well", quiet=quiet)
    lines = capsys.readouterr().out.splitlines()
    if quiet:
        assert not lines
    else:
        assert lines[:2] == ["copying", "40 to go"]
        assert re.fullmatch(r"20 to go; about \d+ seconds? left", lines[-2])
        assert re.fullmatch(r"done after \d+ seconds?: all is well", lines[-1])


UNRULY = "a\x1b]0;b\x07\x9b\u202e\u2028\r\nstorectl: c"


def test_an_error_stays_on_one_line(capsys):
    with pytest.raises(SystemExit):
        fail(f"no such key: {UNRULY}", 1)
    assert capsys.readouterr().err.removesuffix("\n").isprintable()


def test_a_usage_error_does_not_repeat_control_characters():
    done = CliRunner().invoke(main, ["bucket", "list", UNRULY], color=True)
    assert done.exit_code == 2
    assert escaped(UNRULY) in done.stderr


@pytest.mark.parametrize("text", [UNRULY, "a\u202eb\U000e0041", "a\nb"])
def test_an_export_is_printable_and_exact(text):
    exported = format_yaml({text: text})
    assert exported.replace("\n", "").isprintable()
    assert yaml.safe_load(exported) == {text: text}
