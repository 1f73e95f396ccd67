"""Replays mc-session.txt with any mc, on any empty server."""

import json
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from string import Template


def replay_mc_session(
    run: Callable[[list[str]], tuple[int, str, str]],
    directory: Path,
    url: str,
    user: str,
    password: str,
) -> None:
    """`run` works in `directory`, and returns the exit status, the output and the errors of a command."""
    (directory / "seed/sub").mkdir(parents=True)
    (directory / "seed/a.txt").write_text("text\n")
    (directory / "seed/sub/b.json").write_text("{}\n")
    reading = {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::one/*"]}
    for name, statement in (("own", reading), ("public", reading | {"Principal": "*"})):
        policy = {"Version": "2012-10-17", "Statement": [statement]}
        (directory / f"{name}.json").write_text(json.dumps(policy))
    session = Template(Path(__file__).with_name("mc-session.txt").read_text())
    differences = []
    for step in session.safe_substitute(URL=url, USER=user, PASSWORD=password).split("\n$ ")[1:]:
        command, *expected = step.splitlines()
        status, output, errors = run(shlex.split(command))
        if not (status == 1 if expected == ["[1]"] else status == 0 and _matches(output, expected)):
            differences.append(f"$ {step}\nbut it exits with {status}:\n{output}{errors}")
    assert not differences, "\n".join(differences)


def _matches(output: str, expected: list[str]) -> bool:
    lines = [line.rstrip() for line in output.splitlines()]
    patterns = [".*".join(map(re.escape, one.split("*"))) for one in expected if one != "..."]
    if "..." in expected:
        return all(any(re.fullmatch(one, line) for line in lines) for one in patterns)
    return len(lines) == len(patterns) and all(map(re.fullmatch, patterns, lines, strict=False))
