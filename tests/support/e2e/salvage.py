"""Runs `storectl salvage`, and reads what it wrote."""

import json
import os
import shutil
from pathlib import Path

import attrs

from tests.support.e2e.forking import ForkedProcess


@attrs.frozen
class Salvaged:
    """The outcome of a salvage."""

    status: int
    report: dict
    root: Path

    @property
    def manifest(self):
        entries = map(json.loads, (self.root / "manifest.jsonl").read_text().splitlines())
        return [((one["bucket"], one["key"], one["version_id"]), one) for one in entries]

    @property
    def bodies(self):
        paths = [(name, self.root / one["path"]) for name, one in self.manifest if "path" in one]
        assert len(dict(paths)) == len(paths) == self.report["written"]
        return {name: b"" if path.is_dir() else path.read_bytes() for name, path in paths}

    @property
    def failures(self):
        return {
            (f["bucket"], f["key"], f["version_id"]): f["error"] for f in self.report["failures"]
        }


def salvage(tmp_path: Path, drives, *options: str) -> Salvaged:
    root, output = tmp_path / "out", tmp_path / "output"
    shutil.rmtree(root, ignore_errors=True)
    output.write_text("")
    command = ["salvage", *(f"--drives={drive}" for drive in drives), f"--to={root}", "--json"]
    status = ForkedProcess([*command, *options], os.environ, output, output).wait(120)
    assert output.read_text().startswith("{"), output.read_text()
    return Salvaged(status, json.loads(output.read_text()), root)
