"""Runs Helm on the chart."""

import subprocess
from pathlib import Path

from tests.interop.containers import find_program
from tests.support.checkout import ROOT

CHART = str(ROOT / "deploy/helm/storectl")
ALL_PARTS = f"--values={Path(__file__).with_name('chart-values.yaml')}"


def call(program: str, *arguments: str, text: str = "") -> "subprocess.CompletedProcess[str]":
    command = [find_program(program), *arguments]
    return subprocess.run(command, check=False, capture_output=True, text=True, input=text)


def succeed(program: str, *arguments: str, text: str = "") -> str:
    done = call(program, *arguments, text=text)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return done.stdout
