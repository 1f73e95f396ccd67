"""`storectl server` is never silent about a directory of certificates that it could not examine."""

import os
import shutil
import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(
        os.geteuid() != 0 or not shutil.which("setpriv"), reason="needs root and setpriv"
    ),
]
TRANSLATION = """
import os
from ext.minio.launch.command_line import parse_command_line
from ext.minio.launch.translation import translate_server
server = translate_server(parse_command_line(["server", "/absent"]), {"HOME": os.environ["HOME"]})
print(server.events, server.warnings)
"""


@pytest.mark.parametrize(
    ("owner", "outcome"), [(0, "certificates cannot be read"), (1234, "could not be examined")]
)
def test_a_closed_home_is_refused_unless_it_is_another_users(tmp_path, owner, outcome):
    os.chown(tmp_path, owner, owner)
    tmp_path.chmod(0)
    command = ["setpriv", "--bounding-set=-all", sys.executable, "-c", TRANSLATION]
    environment = os.environ | {"HOME": str(tmp_path)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert outcome in done.stdout + done.stderr
    assert (done.returncode == 0) is (owner != 0)
