"""Background work, in bounded rounds: repairs missed and corrupt rows, and removes what no record needs any more."""
