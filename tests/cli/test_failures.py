"""A node that cannot start says why in one line, and ends with the status of that error."""

import pytest
from click.testing import CliRunner

from cli import exits
from cli.exits import exit_on_error
from cli.main import main
from cluster.base.errors import ConfigError, CorruptError, StorageFullError, UnavailableError
from cluster.topology.agreement import LayoutConflictError


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (ConfigError("no such directory"), exits.CONFIG),
        (UnavailableError("too few drives"), exits.UNAVAILABLE),
        (LayoutConflictError("there are two layouts of epoch 7"), exits.FAILED),
        (CorruptError("a document is damaged"), exits.FAILED),
        (StorageFullError("the drives are full"), exits.FAILED),
        (PermissionError("no such right"), exits.FAILED),
    ],
)
def test_an_error_in_an_exception_group_keeps_its_exit_status(error, status, capsys):
    with pytest.raises(SystemExit) as caught, exit_on_error():
        raise ExceptionGroup("of a nursery", [error])
    assert caught.value.code == status
    assert str(error) in capsys.readouterr().err


def test_a_bug_keeps_its_traceback():
    with pytest.raises(KeyError), exit_on_error():
        raise KeyError("a bug")


def test_a_command_reports_a_directory_that_it_cannot_examine(tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    result = CliRunner().invoke(main, ["drive", "readmit", "--all", f"--state={tmp_path}/loop"])
    assert result.exit_code == exits.FAILED
    assert "Too many levels of symbolic links" in result.stderr
