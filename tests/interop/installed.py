"""The location of the programs from conda-forge."""

from tests.support.checkout import ROOT

PROGRAMS = ROOT / ".cache" / "interop"
