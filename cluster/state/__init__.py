"""What a node keeps outside its drives: its settings, its secrets and its state directory."""
