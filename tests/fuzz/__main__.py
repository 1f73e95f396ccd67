"""Runs fuzz targets under libFuzzer: `make fuzz [TARGET=xml] [SECONDS=300]`.

The corpus of each target is kept in .cache/fuzz/TARGET/, and an input that fails is written beside it. To run such an
input again: `.cache/fuzz/bin/python -m tests.fuzz TARGET --replay FILE`.
"""

import hashlib
import multiprocessing
import os
import re
import resource
import sys
import time
import zlib
from pathlib import Path

import atheris
import click

from tests.fuzz import backports
from tests.fuzz.harness import BASE_BYTES, BASE_SECONDS, run_with_repetitions, run_within_budget

# Instrumenting a module is slow, so of the cluster only those are named that decode the bytes of peers.
INSTRUMENTED = [
    "s3", "h11", "multipart", "cluster.base.wire", "cluster.rpc.register_codec", "cluster.node.join.messages",
    "cluster.node.join.tokens", "cluster.transport.greeting", "cluster.transport.mux.frames",
    "cluster.transport.quic.listener", "cluster.transport.quic.path", "cluster.rpc.framing",
    "aioquic.quic.packet", "cli.migrate.minio.identities", "ext.minio.translation", "zipfile",
    "cli.minio.volume_reader",
]  # fmt: skip
backports.install()
with atheris.instrument_imports(include=INSTRUMENTED):
    from tests.fuzz.targets import TARGETS

DIRECTORY = Path(".cache/fuzz")
SLOWDOWN = 5  # of instrumented code
MAX_CORPUS_BYTES = 2048  # longer inputs are made by repetition, so that the corpus stays quick
REPEAT_ONE_IN = 32
WORD = re.compile(rb"<\w{1,24}>[^<]{0,12}</\w{1,24}>|[\w:$-]{3,40}")
AWKWARD_VALUES = [
    b"-1", b"9" * 30, b"1e999", b"NaN", b"null", b"[]", b"{}", b"%ff", b"%00", b"%0d%0a",
    b"\\ud800", b"&#13;", b"&#10;",
    b"${", b"*", b"0001-01-01T00:00:00+23:59", b"9999-12-31T23:59:59-23:59", "²".encode(), "٣".encode(),
]  # fmt: skip


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(TARGETS)))
@click.option("--seconds", default=300, help="For each target.")
@click.option("--replay", type=click.File("rb"), help="Run this input once.")
def main(names, seconds, replay):
    """Fuzzes the named targets, or all, as many at a time as there are cores."""
    assert set(INSTRUMENTED) <= set(sys.modules), "a module in INSTRUMENTED has moved"
    if replay is not None:
        try_input(TARGETS[names[0]], replay.read(), always_measure=True)
        return
    failed, waiting, cores = [], list(names or TARGETS), len(os.sched_getaffinity(0))
    fork = multiprocessing.get_context("fork")  # libFuzzer ends the process that it runs in
    while waiting:
        batch, waiting = waiting[:cores], waiting[cores:]
        children = [fork.Process(name=name, target=fuzz, args=(name, seconds)) for name in batch]
        for child in children:
            child.start()
        for child in children:
            child.join()
        failed += [child.name for child in children if child.exitcode]
    print(f"findings in: {', '.join(failed)}" if failed else "no findings")
    sys.exit(bool(failed))


def fuzz(name, seconds):
    target, corpus = TARGETS[name], DIRECTORY / name
    corpus.mkdir(parents=True, exist_ok=True)
    for seed in target.seeds():
        (corpus / hashlib.sha1(seed).hexdigest()).write_bytes(seed)
    dictionary = corpus.with_suffix(".dict")
    words = {word for seed in target.seeds() for word in WORD.findall(seed)} | set(AWKWARD_VALUES)
    dictionary.write_text("".join(map(dictionary_line, words)))
    print(f"fuzzing {name} for {seconds} s", flush=True)
    options = [
        f"-max_total_time={seconds}", f"-max_len={min(target.max_bytes, MAX_CORPUS_BYTES)}",
        f"-artifact_prefix={corpus}-",
        f"-dict={dictionary}", "-timeout=120", "-rss_limit_mb=2048", "-verbosity=0", "-print_final_stats=1",
    ]  # fmt: skip

    def try_and_keep(data):
        try:
            try_input(target, data)
        except Exception:  # libFuzzer would write the input at exit, which a forked child skips
            path = DIRECTORY / f"{name}-finding-{hashlib.sha1(data).hexdigest()}"
            path.write_bytes(data)
            print(
                f"to reproduce: {sys.executable} -m tests.fuzz {name} --replay {path}", flush=True
            )
            raise

    atheris.Setup([sys.argv[0], str(corpus), *options], try_and_keep)
    atheris.Fuzz()


def dictionary_line(word):
    escaped = "".join(rf"\x{byte:02x}" for byte in word)
    return f'"{escaped}"\n'


def try_input(target, data, always_measure=False):
    """Runs an input. Tracing its memory is slow, so that is done for a sample, and for those that seem costly."""
    began, peak = time.process_time(), peak_bytes()
    target.run(data)
    seems_costly = time.process_time() - began > BASE_SECONDS or peak_bytes() - peak > BASE_BYTES
    checksum = zlib.crc32(data)
    is_sampled = checksum % REPEAT_ONE_IN == 0
    if seems_costly or is_sampled or always_measure:
        run_within_budget(target, data, SLOWDOWN)
    if is_sampled:
        run_with_repetitions(target, data, checksum, SLOWDOWN)


def peak_bytes():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10


main()
