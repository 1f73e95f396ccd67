"""What a node stores outside its drives: its settings, its secrets and its state directory."""
