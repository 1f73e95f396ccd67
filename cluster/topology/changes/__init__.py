"""Layout changes: each function returns the layout of the next epoch, or refuses it with advice. Pure."""
