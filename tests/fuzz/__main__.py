"""Runs fuzz targets under libFuzzer: `make fuzz [TARGET=xml] [SECONDS=300]`.

The corpus of each target is kept in .cache/fuzz/TARGET/, and an input that fails is written beside it. To run such an
input again: `.venv/bin/python -m tests.fuzz TARGET --replay FILE`.
"""

import hashlib
import multiprocessing
import sys
from functools import partial
from pathlib import Path
from random import Random

import atheris
import click

from tests.fuzz.harness import repeat_slices, run_within_budget

# Instrumenting a module is slow, so of the cluster only those are named that decode the bytes of peers.
INSTRUMENTED = [
    "s3", "h11", "multipart", "cluster.base.wire", "cluster.drives.remote.register_codec", "cluster.node.join.messages",
    "cluster.node.join.tokens", "cluster.transport.greeting", "cluster.transport.mux.frames",
    "cluster.transport.quic.listener", "cluster.transport.quic.path", "cluster.transport.rpc.framing",
    "aioquic.quic.packet",
]  # fmt: skip
with atheris.instrument_imports(include=INSTRUMENTED):
    from tests.fuzz.targets import TARGETS

DIRECTORY = Path(".cache/fuzz")
SLOWDOWN = 5  # of instrumented code


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(TARGETS)))
@click.option("--seconds", default=300, help="For each target.")
@click.option("--replay", type=click.File("rb"), help="Run this input once.")
def main(names, seconds, replay):
    """Fuzzes the named targets, or all, one after the other."""
    assert set(INSTRUMENTED) <= set(sys.modules), "a module in INSTRUMENTED has moved"
    if replay is not None:
        run_within_budget(TARGETS[names[0]], replay.read(), SLOWDOWN)
        return
    failed = []
    for name in names or TARGETS:
        # libFuzzer ends the process that it runs in.
        child = multiprocessing.get_context("fork").Process(target=fuzz, args=(name, seconds))
        child.start()
        child.join()
        if child.exitcode:
            failed.append(name)
    print(f"findings in: {', '.join(failed)}" if failed else "no findings")
    sys.exit(bool(failed))


def fuzz(name, seconds):
    target, corpus = TARGETS[name], DIRECTORY / name
    corpus.mkdir(parents=True, exist_ok=True)
    for seed in target.seeds():
        (corpus / hashlib.sha1(seed).hexdigest()).write_bytes(seed)
    print(f"fuzzing {name} for {seconds} s", flush=True)
    options = [
        f"-max_total_time={seconds}", f"-max_len={target.max_bytes}", f"-artifact_prefix={corpus}-",
        "-timeout=120", "-rss_limit_mb=2048", "-verbosity=0", "-print_final_stats=1",
    ]  # fmt: skip
    run = partial(run_within_budget, target, slowdown=SLOWDOWN)
    atheris.Setup([sys.argv[0], str(corpus), *options], run, custom_mutator=mutate)
    atheris.Fuzz()


def mutate(data, max_bytes, seed):
    rng = Random(seed)
    if rng.random() < 0.1:
        data = repeat_slices(data, max_bytes, rng)
    return atheris.Mutate(data, min(max_bytes, len(data) + 64))


main()
