"""Consumer groups: in which region each is at home, and what it has committed there."""
