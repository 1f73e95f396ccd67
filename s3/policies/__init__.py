"""AWS's policy language and access control lists: their syntax and their evaluation."""
