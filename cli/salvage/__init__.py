"""`storectl salvage`: copies the objects of a stopped store out of its drives, without a quorum."""
