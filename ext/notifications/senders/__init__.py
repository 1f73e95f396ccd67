"""The clients for each kind of target. A node imports one only when it has a target of that kind."""
