"""What the operator is told while a drive is filled."""

from cli.commands.drive_progress import Filling

ROW = {"state": "rebuilding", "reason": "", "votes": False, "heal_debt": 0, "is_complete": False}


def test_a_drive_that_is_filled_says_how_far_it_is():
    filling = Filling(10.0)
    assert filling.describe(ROW, 12) == "copies the records (2 s)"
    voting = ROW | {"state": "active", "votes": True}
    assert "finds out" in filling.describe(voting | {"heal_debt": None}, 13)
    assert filling.describe(voting | {"heal_debt": 4000}, 20) == "4,000 shards are missing"
    line = filling.describe(voting | {"heal_debt": 3000}, 30)
    assert line == "3,000 shards are missing; 100 a second, about 30 s left"
    assert filling.describe(voting | {"heal_debt": 5000}, 40) == "5,000 shards are missing"
    away = ROW | {"state": "missing", "reason": "mount it"}
    assert filling.describe(away, 50) == "waits: the new drive is missing: mount it"
