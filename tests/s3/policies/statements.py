"""Builds policies, and the facts that they are evaluated on."""

import json


def policy(*statements, **more):
    return json.dumps({"Version": "2012-10-17", "Statement": list(statements), **more})


class Facts(dict):
    """Condition keys with one value, or several."""

    def get(self, key):
        value = super().get(key)
        return (value,) if isinstance(value, str) else value
