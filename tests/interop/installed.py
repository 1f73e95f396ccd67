"""The place of the programs from conda-forge."""

from tests.checkout import ROOT

PROGRAMS = ROOT / ".cache" / "interop"
