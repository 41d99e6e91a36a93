"""What operators do to state: restore a dump, reset offsets, replay or skip records."""
