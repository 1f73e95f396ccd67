"""Runs the commands of docs/how-to/replication.md as they are written. The prompt of each names its cluster."""

import os
import re
import shlex
import subprocess
from collections.abc import Mapping
from pathlib import Path

import attrs

from tests.support.checkout import ROOT
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.real_clients import in_environment

TEXT = (ROOT / "docs/how-to/replication.md").read_text()
COMMANDS = {
    section.partition("\n")[0]: re.findall(r"^    (\w+)\$ (.*)$", section, re.MULTILINE)
    for section in re.sub(r"\\\n +", "", TEXT).split("\n## ")[1:]
}
RESTORE = "Restore a lost cluster from its replica"
RESTORE_FROM_OTHER = "Restore from another S3 server"


@attrs.define
class Guide:
    """An operator in a directory. `nodes` are by prompt, and `names` replace words of the guide, such as URLs."""

    directory: Path
    nodes: dict[str, NodeProcess]
    names: Mapping[str, str]

    def __attrs_post_init__(self):
        for name, content in re.findall(r"`(\S+\.json)`:\n\n```json\n(.*?)```", TEXT, re.DOTALL):
            (self.directory / name).write_text(content)

    def run(self, heading: str) -> list[str]:
        """Runs the commands of a section, and returns their outputs."""
        assert COMMANDS[heading]
        return [self.run_command(*command) for command in COMMANDS[heading]]

    def run_command(self, prompt: str, line: str) -> str:
        node = self.nodes[prompt]
        for word, value in self.names.items():
            line = line.replace(word, value)
        environment = os.environ | {
            "STORECTL_STATE": str(node.state),
            "AWS_ENDPOINT_URL": node.endpoint,
            "AWS_ACCESS_KEY_ID": node.access_key,
            "AWS_SECRET_ACCESS_KEY": node.secret_key,
            "PATH": f"{Path(in_environment('awscli', 'aws')).parent}:{os.environ['PATH']}",
        }
        if not line.startswith("storectl "):
            return subprocess.check_output(
                line, shell=True, cwd=self.directory, env=environment, text=True
            )
        words = [
            str(self.directory / word) if word.endswith((".json", ".secret")) else word
            for word in shlex.split(line)[1:]
        ]
        output = self.directory / "output"
        output.write_text("")
        status = ForkedProcess(words, environment, output, output).wait(300)
        assert status == 0, f"{line}\n{output.read_text()}\n{node.log.read_text()[-3000:]}"
        return output.read_text()
