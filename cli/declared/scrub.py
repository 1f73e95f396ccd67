"""Plans and exports the scrub window of a declaration."""

from pathlib import Path

from msgspec import UNSET, UnsetType

from cli.client import send_request
from cli.declared.steps import DeclarationPlan, diff
from cluster.admin.api.healing import GetScrubWindow, SetScrubWindow
from cluster.drives.scrub_window import parse_scrub_window


def read_scrub_window(state: Path | None) -> str | UnsetType:
    """Returns the window, if the store has one."""
    return send_request(state, GetScrubWindow()).window or UNSET


def plan_scrub_window(plan: DeclarationPlan, declared: str | None) -> None:
    """Adds the step that changes the window, if that is necessary. Raises ConfigError."""
    new = None if declared is None else str(parse_scrub_window(declared))
    old = read_scrub_window(plan.state) or None
    plan.declare_value("scrub window", "hours", new)
    if new != old:
        details = diff("scrub_window", old, new)
        plan.add("change", "scrub window", SetScrubWindow(new), *details, fields=["hours"])
