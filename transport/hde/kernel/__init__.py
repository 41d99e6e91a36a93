"""What the encoding `keyed` does for every record of a unit: in C, and the same in Python."""
