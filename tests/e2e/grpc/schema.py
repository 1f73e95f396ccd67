"""Compiles the schema of the gRPC API. `make docs` runs this module."""

import subprocess
import sys

from tests.support.checkout import ROOT

SOURCE = ROOT / "ext/grpc/storectl_objects.proto"
DESCRIPTOR = SOURCE.with_suffix(".binpb")


def run_protoc(*outputs: str) -> None:
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{SOURCE.parent}", *outputs]
    subprocess.run([*command, SOURCE.name], check=True)


if __name__ == "__main__":
    run_protoc(f"--descriptor_set_out={DESCRIPTOR}")
