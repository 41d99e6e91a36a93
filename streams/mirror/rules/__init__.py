"""Which topics are mirrored and under which names, by the file and by commands."""
