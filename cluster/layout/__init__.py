"""The cluster layout: which drive holds which position, and which drives form a quorum. It does no I/O."""
