"""The journal of a store of one drive: a second form of its index, in a file that is only appended to (ADR 110)."""
