"""What every part of the store uses: errors, ids, clocks, the interface to the machine, and task supervision."""
