"""Layout changes, as pure functions that return the layout of the next epoch or raise an error with advice."""
